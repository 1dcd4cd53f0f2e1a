"""Checks transfers between accounts: the sum never changes, and each balance is possible.

Operations:

* `total`: OK value is the opening balances `{"0": 10, "1": 10}` or their sum, an int. Optional, at
  most once, before the first transfer; without it the first read determines the sum.
* `transfer`: value `{"from": "0", "to": "1", "amount": 5}`, in one transaction. FAIL: it definitely
  had no effect (the balance was too small, or another transfer came in between). INFO: unknown.
* `read`: linearizable, all accounts in one transaction; result `{"0": 5, "1": 15}`.

Rules: the sum never changes, no balance is negative, and the set of accounts stays the same. Each
balance must result from all transfers that were acknowledged before the read began, and any of
those that were open or are unknown. This detects lost transfers, duplicated transfers and stale
reads even if the sum is right. The workload reads after all transfers; without that the verdict is
UNKNOWN.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence

import msgspec

from jepsen_like.checkers.findings import Findings, completed, malformed, outcomes, value_of
from jepsen_like.checkers.verdict import Verdict
from jepsen_like.history import Event, Operation, Type, operations

_Balances = dict[str, int]


class _Transfer(msgspec.Struct, frozen=True):
    """Value of a transfer."""

    source: str = msgspec.field(name="from")
    target: str = msgspec.field(name="to")
    amount: int


class _Flow:
    """Sums that transfers have moved to and from one account, up to an event.

    Attributes:
        begun_in, begun_out: Moved by transfers that have begun and did not definitely fail.
        done_in, done_out: Moved by acknowledged transfers.
    """

    __slots__ = ("begun_in", "begun_out", "done_in", "done_out")

    def __init__(self) -> None:
        self.begun_in = self.begun_out = self.done_in = self.done_out = 0


class _Opening:
    """Possible opening balances of an account, given all reads so far."""

    def __init__(self) -> None:
        self.low: tuple[float, Event | None] = (float("-inf"), None)
        self.high: tuple[float, Event | None] = (float("inf"), None)

    def narrow(self, low: float, high: float, shown_by: Event) -> Event | None:
        """Apply the bounds of a read; return the event of an earlier read that contradicts it, or
        None.
        """
        if low > self.high[0]:
            return self.high[1]
        if high < self.low[0]:
            return self.low[1]
        if low > self.low[0]:
            self.low = (low, shown_by)
        if high < self.high[0]:
            self.high = (high, shown_by)
        return None


class _Bank:
    """State of one pass over the history.

    Args:
        found: Gets the anomalies.
    """

    def __init__(self, found: Findings) -> None:
        self._found = found
        self._flows: defaultdict[str, _Flow] = defaultdict(_Flow)
        self._openings: defaultdict[str, _Opening] = defaultdict(_Opening)
        #: Acknowledged sums in and out of each account when a read began, by index of the read.
        self._before: dict[int, dict[str, tuple[int, int]]] = {}
        #: Sum and names of the accounts, each with the event that determined it.
        self._total: tuple[int, Event] | None = None
        self._accounts: tuple[frozenset[str], Event] | None = None

    def open(self, event: Event) -> None:
        """Process the result of `total`."""
        total: int | _Balances = value_of(event, int | dict[str, int])
        if isinstance(total, int):
            self._total = (total, event)
            return
        self._total = (sum(total.values()), event)
        self._accounts = (frozenset(total), event)
        for account, balance in total.items():
            self._openings[account].narrow(balance, balance, event)

    def begin(self, operation: Operation) -> None:
        """Process the beginning of an operation."""
        if operation.invoke.f == "transfer":
            transfer: _Transfer = value_of(operation.invoke, _Transfer)
            self._flows[transfer.target].begun_in += transfer.amount
            self._flows[transfer.source].begun_out += transfer.amount
        elif operation.invoke.f == "read" and operation.type is Type.OK:
            self._before[operation.invoke.index] = {
                account: (flow.done_in, flow.done_out) for account, flow in self._flows.items()
            }

    def end(self, operation: Operation) -> None:
        """Process the end of an acknowledged operation."""
        if operation.invoke.f == "transfer":
            transfer: _Transfer = value_of(operation.invoke, _Transfer)
            self._flows[transfer.target].done_in += transfer.amount
            self._flows[transfer.source].done_out += transfer.amount
        elif operation.invoke.f == "read":
            self._read(operation)
        elif operation.invoke.f == "total":
            self.open(completed(operation))

    def _read(self, operation: Operation) -> None:
        """Check the balances that a read shows."""
        shown_by = completed(operation)
        balances: _Balances = value_of(shown_by, dict[str, int])
        before = self._before.pop(operation.invoke.index)
        self._check_sum(balances, shown_by)
        for account, balance in balances.items():
            if balance < 0:
                message = f"account {account} holds {balance}"
                self._found.add("negative-balance", message, shown_by)
            self._check_balance(account, balance, before.get(account, (0, 0)), operation)

    def _check_sum(self, balances: _Balances, shown_by: Event) -> None:
        """Compare accounts and sum with those of the first read."""
        total = sum(balances.values())
        self._total = self._total or (total, shown_by)
        self._accounts = self._accounts or (frozenset(balances), shown_by)
        if balances.keys() != self._accounts[0]:
            differ = ", ".join(sorted(balances.keys() ^ self._accounts[0])[:8])
            message = f"accounts came or went: {differ}"
            self._found.add("wrong-accounts", message, self._accounts[1], shown_by)
        elif total != self._total[0]:
            message = f"the accounts hold {total} in all, not {self._total[0]}"
            self._found.add("wrong-total", message, self._total[1], shown_by)

    def _check_balance(
        self, account: str, balance: int, before: tuple[int, int], operation: Operation
    ) -> None:
        """Check that some opening balance, the same for all reads, explains this one.

        Args:
            account: The account.
            balance: The balance that the read shows.
            before: Sums paid in and out by transfers that were acknowledged before the read began.
            operation: The read.
        """
        flow = self._flows[account]
        done_in, done_out = before
        # Upper bound: all transfers that began have paid in, only acknowledged ones have paid out.
        most, least = flow.begun_in - done_out, done_in - flow.begun_out
        shown_by = completed(operation)
        other = self._openings[account].narrow(balance - most, balance - least, shown_by)
        if other is not None:
            message = (
                f"account {account} shows {balance}: the acknowledged transfers since event "
                f"{other.index} can't have left that, whichever of the unknown ones happened"
            )
            self._found.add("wrong-balance", message, other, operation.invoke, shown_by)


def check_bank(events: Sequence[Event]) -> Verdict:
    """Check transfers and balances; see the module for operations and rules.

    Raises:
        MalformedHistory: A value has another type.
    """
    found = Findings("bank")
    everything = operations(events)
    transfers = [op for op in everything if op.invoke.f == "transfer"]
    found.figures = outcomes(transfers)
    bank = _Bank(found)
    for operation, is_end in _steps(everything):
        if is_end:
            bank.end(operation)
        else:
            bank.begin(operation)
    _say_unknown(found, everything, transfers)
    return found.verdict()


def _steps(everything: Sequence[Operation]) -> Iterable[tuple[Operation, bool]]:
    """Yield the beginnings of operations that did not fail, and the ends of acknowledged ones
    (True), in the order of the history.
    """
    steps = []
    for operation in everything:
        if operation.type is not Type.FAIL:
            steps.append((operation.invoke.index, operation, False))
        if operation.type is Type.OK:
            steps.append((completed(operation).index, operation, True))
    steps.sort(key=lambda step: step[0])
    for _, operation, is_end in steps:
        if not is_end and operation.invoke.f == "transfer":
            transfer: _Transfer = value_of(operation.invoke, _Transfer)
            if transfer.amount < 0:
                raise malformed(operation.invoke, "an amount is not negative")
        yield operation, is_end


def _say_unknown(
    found: Findings, everything: Sequence[Operation], transfers: Sequence[Operation]
) -> None:
    """Make the verdict unknown if the history can't show a lost transfer."""
    reads = [op for op in everything if op.invoke.f == "read" and op.type is Type.OK]
    found.figures["reads"] = len(reads)
    ends = [completed(op).index for op in transfers if op.type is Type.OK]
    if not ends:
        found.unknown("no transfer was acknowledged")
    elif not any(read.invoke.index > max(ends) for read in reads):
        found.unknown("no read followed the last acknowledged transfer")
