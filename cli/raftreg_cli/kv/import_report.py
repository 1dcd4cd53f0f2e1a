"""The keys that an import has created and replaced, and the command that reverts it."""

import shlex
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec

from raftreg.client.records import TxnOutcome
from raftreg.wording import counted, listed
from raftreg_cli.call import Call
from raftreg_cli.history.reading import note
from raftreg_cli.kv.undo_offer import offer_undo
from raftreg_cli.output import printable
from raftreg_cli.sigterm import cancelled_by_sigterm


class Tally(msgspec.Struct):
    """The effect of an import so far.

    Attributes:
        indexes: Indexes of the transactions that changed a key.
        replacing: Those of `indexes` that replaced a key.
        unknown: Keys of each transaction whose outcome is unknown.
    """

    created: list[str] = []
    replaced: list[str] = []
    unchanged: int = 0
    indexes: list[int] = []
    replacing: list[int] = []
    unknown: list[list[str]] = []

    def add(self, outcome: TxnOutcome) -> None:
        """Count the keys of a transaction; not if the response has no index, as Consul's."""
        rows = [result["KV"] for result in outcome.results if outcome.index]
        written = [row for row in rows if row["ModifyIndex"] == outcome.index]
        replaced = [row["Key"] for row in written if row["CreateIndex"] != outcome.index]
        self.created += [row["Key"] for row in written if row["CreateIndex"] == outcome.index]
        self.replaced += replaced
        self.replacing += [outcome.index] if replaced else []
        self.unchanged += len(rows) - len(written)
        self.indexes += [outcome.index] if written else []

    def text(self) -> str:
        """Return the numbers that are not 0, and the first replaced keys."""
        parts = (
            self.created and f"{len(self.created)} created",
            self.replaced and f"{len(self.replaced)} replaced ({listed(sorted(self.replaced))})",
            self.unchanged and f"{self.unchanged} unchanged",
        )
        return printable(", ".join(str(part) for part in parts if part))


@asynccontextmanager
async def reported(call: Call) -> AsyncIterator[Tally]:
    """Give a tally, and print it with the undo to stderr afterwards, also on an error or signal."""
    tally = Tally()
    try:
        with cancelled_by_sigterm():
            yield tally
    finally:
        if text := tally.text():
            note(f"Keys: {text}.")
        is_own = {*tally.created, *tally.replaced}.__contains__
        await offer_undo(call, sorted(tally.indexes), is_own, {*tally.indexes} - {*tally.replacing})
        for keys in tally.unknown:
            note(
                f"{counted(len(keys), 'further key')} may have been written: {listed(keys)}. To "
                f"undo that, find its index: raftreg kv history {shlex.quote(keys[0])}{call.where}"
            )


def show_plan(call: Call, tally: Tally) -> None:
    """Print the result of a dry run."""
    lines = [f"Would create {printable(key)}" for key in tally.created]
    lines += [f"Would replace {printable(key)}" for key in tally.replaced]
    lines.append(f"Nothing was written. Keys after an import: {tally.text() or 'none'}.")
    shape = {"created": tally.created, "replaced": tally.replaced, "unchanged": tally.unchanged}
    call.show(shape, "\n".join(lines))
