"""One run of `raftreg config write`: it plans, lets the server try, asks, and writes."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

import click
from msgspec.structs import replace

from raftreg.client.http import Response
from raftreg.core.config.entries import KINDS, OPERATIONS_MAX
from raftreg.errors import Conflict, InvalidRequest, RaftregError, TooLarge
from raftreg.schema.config.files import FiledEntry
from raftreg_cli.call import Call
from raftreg_cli.config.batch import offer_restore, send
from raftreg_cli.config.cut_calls import warn
from raftreg_cli.config.plan import Change, Plan, Rules, key_of, planned, with_trial
from raftreg_cli.config.plan_text import Versions, plan_json, plan_lines, summary_line
from raftreg_cli.config.stored import read_present
from raftreg_cli.harms import confirm
from raftreg_cli.output import Output, printable

#: A rollout or another writer may change an entry between the plan and the write.
_ATTEMPTS_MAX: Final = 5
#: Up to so many entries are read one by one, and more by their kinds.
_SINGLE_READS_MAX: Final = 4
_VERSIONS_MAX: Final = 1_000
_PARTS: Final = "Write parts of the files first, without --prune"
_BESIDE: Final = "If somebody has changed the cluster on purpose, add that change to the files"


class _Overtaken(Conflict):
    """An entry has changed since it was read."""


class Run:
    """Compares some files with a cluster. `is_brief`: it writes one entry, and says little."""

    def __init__(
        self, call: Call, files: Sequence[FiledEntry], rules: Rules, *, is_brief: bool
    ) -> None:
        self._call, self._files, self._rules, self._is_brief = call, files, rules, is_brief
        #: Hash of the plan that was printed.
        self._shown = ""

    async def run(self, reviewed: str, author_headers: Mapping[str, str] | None) -> Plan:
        """Show the plan, and write it; plan again if another writer comes first.

        Args:
            reviewed: The hash that the plan must have; "" for any.
            author_headers: Author and reason; None to write nothing.

        Raises:
            Conflict: It is not the reviewed plan.
            TooLarge: One write can't make all changes.
        """
        for _ in range(_ATTEMPTS_MAX - 1):
            with suppress(_Overtaken):
                return await self._attempt(reviewed, author_headers)
        return await self._attempt(reviewed, author_headers)

    async def _attempt(self, reviewed: str, author_headers: Mapping[str, str] | None) -> Plan:
        is_check, response = author_headers is None, None
        plan = await self._tried(await self._compared())
        if plan.writes or not self._shown:  # else the write of an earlier attempt has taken effect
            await self._print(plan, plan.warnings if is_check else ())
            _check(plan, reviewed)
        if author_headers is not None and plan.writes:
            if plan.harms:
                confirm("\n".join(plan.harms))
            response = await self._send(plan.writes, author_headers)
        self._finish(plan, response, is_check=is_check)
        if response is not None and self._is_brief and not plan.rollouts:
            await offer_restore(self._call, plan.changes[0].kind, plan.changes[0].name, response)
        if not is_check or self._call.output is Output.JSON:
            warn(plan.warnings)  # else they are lines of the plan
        return plan

    async def _compared(self) -> Plan:
        """Compare the files with the cluster."""
        keys = dict.fromkeys(key for key in map(key_of, self._files) if key[0] in KINDS and key[1])
        if self._rules.prunes or len(keys) > _SINGLE_READS_MAX:
            kinds = KINDS if self._rules.prunes else (kind for kind, _ in keys)
            keys = dict.fromkeys((kind, "") for kind in kinds)
        present = await read_present(self._call, keys, declared=self._rules.keeps_rollouts)
        # Hidden entries matter only if they should be pruned.
        self._call.client.was_filtered &= self._rules.prunes
        return planned(self._files, present, self._rules)

    async def _tried(self, plan: Plan) -> Plan:
        """Let the server try the changes. If it refuses them, show them before the error."""
        if not 0 < len(plan.writes) <= OPERATIONS_MAX:
            return plan
        try:
            return with_trial(plan, (await self._send(plan.writes, {}, dry_run=True)).json())
        except (Conflict, InvalidRequest) as error:
            if not isinstance(error, _Overtaken):
                await self._print(plan, (), is_refused=True)
            raise

    async def _send(
        self, changes: Sequence[Change], headers: Mapping[str, str], *, dry_run: bool = False
    ) -> Response:
        operations = [each.operation() for each in changes]
        places = [each.place or "--prune" for each in changes]
        flags = ["dry-run", "plan", "warnings"] if dry_run else []
        flags += ["declared"] if self._rules.keeps_rollouts else []
        try:
            return await send(self._call, operations, headers, places=places, flags=flags)
        except RaftregError as error:
            if isinstance(error, Conflict) and "is not at index" in error.message:
                raise _Overtaken(f"{error.message}: read it again") from error
            if self._is_brief or not (hint := self._hint(error)):
                raise
            raise type(error)(f"{error.message.removesuffix('.')}. {hint}") from error

    def _hint(self, error: RaftregError) -> str:
        """Return the remedy for a refusal of several entries; "" if there is none."""
        if isinstance(error, TooLarge) or "of this request are too large" in error.message:
            return _PARTS
        if "would stay" in error.message and self._rules.owner and not self._rules.prunes:
            return "--prune deletes the owner's entries that the files do not have"
        return _BESIDE if isinstance(error, Conflict) or "would stay" in error.message else ""

    async def _print(self, plan: Plan, warned: Sequence[str], *, is_refused: bool = False) -> None:
        """Print a plan for a person, unless an earlier attempt has."""
        is_new, self._shown = plan.hash != self._shown, plan.hash
        if not is_new or self._call.output is Output.JSON:
            return
        if self._is_brief and plan.changes[0].old is None:  # it would only repeat the file
            plan = replace(plan, changes=[])
        lines = [*plan_lines(plan, await self._versions(plan.writes))]
        lines += [f"! {each}" for each in warned]
        lines += [] if self._is_brief or is_refused else [summary_line(plan)]
        if lines:
            click.echo("\n".join(map(printable, lines)))

    async def _versions(self, changes: Sequence[Change]) -> Versions:
        """Return recent versions, which name those who have changed the entries."""
        name = changes[0].name if len({each.name for each in changes}) == 1 else None
        found: Versions = []
        was_filtered = self._call.client.was_filtered
        with suppress(RaftregError):
            path = "/v1/mesh/config/versions"
            found = await self._call.get(path, limit=_VERSIONS_MAX, name=name) if changes else []
        self._call.client.was_filtered = was_filtered
        return found

    def _finish(self, plan: Plan, response: Response | None, *, is_check: bool) -> None:
        """Print the outcome; for scripts, with the whole plan."""
        first, revision = plan.changes[0], response.index if response else plan.index
        text = "Nothing was written." if response is None else f"Written as revision {revision}."
        if is_check and plan.harms:
            text += " The write needs --yes, for the harm to calls above."
        data: dict[str, object] = {"Revision": revision, "Written": not is_check}
        if self._is_brief:
            data |= {"Kind": first.kind, "Name": first.name}
            entry = f"{first.kind} {first.name}"
            text = f"{entry} is unchanged." if response is None else f"Wrote {entry}."
        if self._call.output is Output.JSON:
            data |= plan_json(plan)
        self._call.show(data, printable(text))


def _check(plan: Plan, reviewed: str) -> None:
    """Refuse a plan that is too large, or not the reviewed one."""
    if (count := len(plan.writes)) > OPERATIONS_MAX:
        limit = f"one write changes at most {OPERATIONS_MAX:,}"
        raise TooLarge(f"{count:,} entries differ, and {limit}. {_PARTS}. Nothing was written")
    if reviewed and not plan.is_covered_by(reviewed):
        now = f"the plan is now {plan.hash}" if count else "nothing differs any more"
        harms = "".join(f"\n{each}" for each in plan.harms)
        raise Conflict(
            f"this is not the reviewed plan {reviewed}: {now}. Nothing was written.{harms}"
        )
