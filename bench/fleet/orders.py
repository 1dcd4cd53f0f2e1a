"""Messages between a fleet and its worker processes, each a line of JSON."""

from typing import Final, Literal

import msgspec

#: Delays are counted in steps of this length.
DELAY_STEP_S: Final = 0.01

#: See the methods of `Worker` with these names.
Action = Literal[
    "begin", "report", "count", "settle", "silence", "resume", "prepare", "restart", "replace",
    "change", "send_reports", "watch",
]  # fmt: skip


class Setup(msgspec.Struct, frozen=True, kw_only=True):
    """The first line that a worker reads.

    Attributes:
        hosts: Size of the whole fleet.
        numbers: The hosts of this worker.
        without_links: Hosts with a lower number use no links.
        servers: URLs of the servers, by their ids.
        secret: Management token, from which the tokens of agents are derived.
        cert_file, key_file: Client certificate and its key.
        epoch, index: Position of the view that the agents have saved.
    """

    hosts: int
    numbers: list[int]
    without_links: int
    servers: dict[str, str]
    secret: str
    cert_file: str
    key_file: str
    epoch: str
    index: int


class Order(msgspec.Struct, frozen=True):
    """Something that a worker does before it reports.

    Attributes:
        action: What to do.
        first, last: It concerns the hosts from `first` to before `last`.
        seconds: Its duration.
        per_s: Its rate at this worker.
        since_s: The monotonic time that it refers to.
    """

    action: Action
    first: int = 0
    last: int = 1 << 30
    seconds: float = 0.0
    per_s: float = 0.0
    since_s: float = 0.0


class Report(msgspec.Struct, kw_only=True):
    """The response to an order. Figures count from the last order "begin".

    Attributes:
        counts: Numbers by name, which add up over all workers.
        delays: Number of arrivals by their delay, in steps of `DELAY_STEP_S`.
        lag_s: Longest delay of a worker's loop.
    """

    counts: dict[str, float] = {}
    delays: dict[int, int] = {}
    lag_s: float = 0.0
