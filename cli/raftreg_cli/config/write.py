"""`raftreg config write`: compares files with the entries of a cluster, and writes the changes."""

import functools
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import click
import msgspec

from raftreg.client.http import Response
from raftreg.config.text_files import read_all
from raftreg.core.config.entries import ENTRIES_MAX, KINDS, OPERATIONS_MAX, SERVICE_SPLITTER
from raftreg.errors import Conflict, RaftregError, TooLarge
from raftreg.schema.config.files import FILE_BYTES_MAX, FiledEntry, entries_in, parsed, read_entries
from raftreg.schema.config.unapplied import named, warnings
from raftreg_cli.author import with_author
from raftreg_cli.call import Call, with_client
from raftreg_cli.config import by_call
from raftreg_cli.config.batch import offer_restore, send
from raftreg_cli.config.cut_calls import cuts_calls, warn
from raftreg_cli.config.names import service_name
from raftreg_cli.config.plan import Change, Rules, key_of, plan_hash, planned, with_verdict
from raftreg_cli.config.plan_text import Versions, change_json, plan_lines, summary_line
from raftreg_cli.config.stored import cluster_id, read_present
from raftreg_cli.harms import confirm
from raftreg_cli.output import Output, is_watched, printable, show

STDIN: Final = Path("-")
#: A rollout or another writer may change an entry between the plan and the write.
_ATTEMPTS_MAX: Final = 5
#: Up to so many entries are read one by one, and more by their kinds.
_SINGLE_READS_MAX: Final = 4
_VERSIONS_MAX: Final = 1_000
_PARTS: Final = "Write parts of the files first, without --prune. Nothing was written"


class _Plan(msgspec.Struct, frozen=True):
    """The changes, with the result of their trial.

    Attributes:
        index: See `Present.index`.
        warnings: Sentences about calls that would fail.
        harms: Those that need `--yes`.
    """

    changes: list[Change]
    index: int
    warnings: Sequence[str] = ()
    harms: Sequence[str] = ()

    @property
    def writes(self) -> list[Change]:
        """The changes that need an operation."""
        return [each for each in self.changes if each.verb != "unchanged"]


def _not_empty(ctx: click.Context, param: click.Parameter, value: str | None) -> str:
    if value == "":  # an unset variable of a script must not turn a guard off
        raise click.BadParameter("it is empty", ctx, param)
    return value or ""


def _or_offline(command: Callable[..., None]) -> Callable[..., None]:
    """Add `--offline`, with which the command needs no client."""

    @click.option("--offline", is_flag=True, help="Only validate the files, without a cluster.")
    @functools.wraps(command)
    def run(*, offline: bool, **options: Any) -> None:
        if not offline:
            return command(**options)
        if options["exit_code"] or options["reviewed"] or options["cluster"]:
            raise click.UsageError("--exit-code, --plan and --cluster need a cluster")
        from raftreg_cli.config.offline import validate  # noqa: PLC0415  # the compiler of chains

        files = _entries(options["paths"])
        validate(files)
        _warn_of_ignored(FiledEntry(it.place, named(parsed(it, is_new=False))) for it in files)
        text = f"All entries are valid: {len(files):,}."
        return show(options["output"], {"Entries": len(files), "Written": False}, text)

    return run


@click.command()
@click.argument("paths", nargs=-1, required=True, type=click.Path(path_type=Path, allow_dash=True))
@click.option("--check", is_flag=True, help="Only show the plan. It needs only read permission.")
@click.option("--exit-code", is_flag=True, help="With --check: exit with 1 if anything differs.")
@click.option("--owner", metavar="NAME", callback=_not_empty, help="Mark the entries as NAME's.")
@click.option("--prune", is_flag=True, help="Delete the owner's entries that the files lack.")
@click.option("--take-over", is_flag=True, help="Also write entries that have another owner.")
@click.option(
    "--plan",
    "reviewed",
    metavar="HASH",
    callback=_not_empty,
    help="Exit with 5 unless the plan has this hash.",
)
@click.option(
    "--cluster", metavar="ID", callback=_not_empty, help="Exit with 5 at any other cluster."
)
@click.option(
    "--cas",
    type=click.IntRange(min=0),
    help="Write only if the entry's ModifyIndex is this; 0: only if it does not exist.",
)
@cuts_calls
@_or_offline
@with_author
@with_client
async def write(  # noqa: PLR0913 (options)
    call: Call,
    *,
    paths: tuple[Path, ...],
    check: bool,
    exit_code: bool,
    owner: str,
    prune: bool,
    take_over: bool,
    reviewed: str,
    cluster: str,
    cas: int | None,
    author_headers: Mapping[str, str],
) -> int:
    """Write the entries in PATHS: files, folders, or - for stdin.

    A file holds an entry as JSON, HCL (as Consul's files) or TOML, or a JSON list of entries. The
    command shows the values that differ, and writes all changes or none. Rollouts keep their
    subsets and weights, unless you write a single splitter without --owner. Entries that would
    break a discovery chain are refused, and the error names file and field. So are entries that cut
    off calls which work now, or that drop an allowed source or a site.
    """
    if prune and not owner:
        raise click.UsageError("--prune needs --owner: it deletes only the entries of that owner")
    if exit_code and not check:
        raise click.UsageError("--exit-code needs --check")
    files = _entries(paths)
    # Whoever writes one splitter by hand means its weights, as with `mesh split`.
    is_split = [key_of(each)[0] for each in files[:2]] == [SERVICE_SPLITTER]
    keeps_rollouts = bool(owner) or not is_split or paths[0].is_dir()
    rules = Rules(owner and service_name(owner, "--owner"), prune, take_over, keeps_rollouts)
    if cas is not None and (len(files) > 1 or prune):
        raise click.UsageError("--cas is for a single entry")
    if cluster and (actual := await cluster_id(call)) != cluster:
        raise Conflict(f"this is cluster {actual or 'unknown'}, not {cluster}. Nothing was written")
    run = _Run(call, files, rules, cas, is_brief=len(files) == 1 and not (check or prune))
    if check:
        plan = await run.show_plan(reviewed, is_check=True)
        run.finish(plan, None, is_check=True)
        if call.output is Output.JSON or not is_watched():  # else they stand in the plan above
            warn(plan.warnings)
    else:
        plan = await run.write(reviewed, author_headers)
    changed = [FiledEntry(it.place, it.operation()["Write"]) for it in plan.writes if it.place]
    _warn_of_ignored(changed)
    for line in await by_call.warnings(call, (each.body for each in changed)) if changed else ():
        click.echo(printable(line), err=True)
    return int(exit_code and bool(plan.writes))


class _Run:
    """One run of the command. `is_brief`: it writes a single entry, and says little."""

    def __init__(
        self,
        call: Call,
        files: Sequence[FiledEntry],
        rules: Rules,
        cas: int | None,
        *,
        is_brief: bool,
    ) -> None:
        self._call, self._files, self._rules = call, files, rules
        self._cas, self._is_brief = cas, is_brief
        #: Hash of the plan that was printed.
        self._shown = ""

    async def write(self, reviewed: str, author_headers: Mapping[str, str]) -> _Plan:
        """Write the changes; plan again if another writer comes first."""
        for attempts_left in reversed(range(_ATTEMPTS_MAX)):
            try:
                plan = await self.show_plan(reviewed, is_check=False)
                if plan.harms:
                    confirm("\n".join(plan.harms))
                response = await self._send(plan.writes, author_headers) if plan.writes else None
            except _Overtaken as error:
                if self._cas is not None or not attempts_left:
                    raise Conflict(f"{error.message}: read it again") from error
            else:
                break
        self.finish(plan, response, is_check=False)
        first = plan.changes[0]
        if response is not None and self._is_brief and not (first.old and first.old.rollout):
            await offer_restore(self._call, first.kind, first.name, response)
        warn(plan.warnings)
        return plan

    async def show_plan(self, reviewed: str, *, is_check: bool) -> _Plan:
        """Make the plan, and print it for a person.

        Raises:
            Conflict: It is not the reviewed one.
            TooLarge: One write can't make all changes.
        """
        plan = await self._plan()
        found, count = plan_hash(plan.changes), len(plan.writes)
        if self._shown and not count:  # the write of an earlier attempt has taken effect
            return plan
        if found != self._shown and self._call.output is not Output.JSON:
            await self._print(plan, plan.warnings if is_check else ())
        self._shown = found
        if count > OPERATIONS_MAX:
            limit = f"one write changes at most {OPERATIONS_MAX:,}"
            raise TooLarge(f"{count:,} entries differ, and {limit}. {_PARTS}")
        if reviewed not in ("", found):
            now = f"the plan is now {found}" if count else "nothing differs any more"
            raise Conflict(f"this is not the reviewed plan {reviewed}: {now}. Nothing was written")
        return plan

    async def _plan(self) -> _Plan:
        """Compare the files with the cluster, and let the server try the changes."""
        keys = dict.fromkeys(key for key in map(key_of, self._files) if key[0] in KINDS and key[1])
        if self._rules.prunes or len(keys) > _SINGLE_READS_MAX:
            kinds = KINDS if self._rules.prunes else (kind for kind, _ in keys)
            keys = dict.fromkeys((kind, "") for kind in kinds)
        present = await read_present(self._call, keys, declared=self._rules.keeps_rollouts)
        # Hidden entries matter only if they should be pruned.
        self._call.client.was_filtered &= self._rules.prunes
        plan = _Plan(planned(self._files, present, self._rules), present.index)
        if self._cas is not None:
            (only,) = plan.changes
            if only.cas not in (None, self._cas):
                raise Conflict(f"{only.place}: the entry's index is not {self._cas}: read it again")
            plan.changes[0] = only._replace(cas=self._cas)
        if not 0 < len(plan.writes) <= OPERATIONS_MAX:
            return plan
        tried = (await self._send(plan.writes, {}, dry_run=True)).json()
        fields = {(each["Kind"], each["Name"]): each["Fields"] for each in tried["Changes"]}
        changes = [with_verdict(each, fields.get(each[:2], ())) for each in plan.changes]
        dropped = tried.get("Dropped", [])
        warned, harms = [*tried.get("Warnings", ()), *dropped], [*tried.get("Harms", ()), *dropped]
        return _Plan(changes, plan.index, warned, harms)

    async def _send(
        self, changes: Sequence[Change], headers: Mapping[str, str], *, dry_run: bool = False
    ) -> Response:
        operations = [each.operation() for each in changes]
        places = [each.place or "--prune" for each in changes]
        flags = ["dry-run", "plan", "warnings"] if dry_run else []
        flags += ["declared"] if self._rules.keeps_rollouts else []
        try:
            return await send(self._call, operations, headers, places=places, flags=flags)
        except Conflict as error:
            raise _Overtaken(error.message) from error
        except TooLarge as error:
            parts = f". {_PARTS}" if len(changes) > 1 else ""
            raise TooLarge(f"{error.message.removesuffix('.')}{parts}") from error
        except RaftregError as error:
            if not self._rules.owner or self._rules.prunes or "would stay" not in error.message:
                raise
            hint = "--prune deletes the owner's entries that the files do not have"
            raise type(error)(f"{error.message}. {hint}") from error

    async def _print(self, plan: _Plan, warned: Iterable[str]) -> None:
        if self._is_brief and plan.changes[0].old is None:
            return
        lines = [*plan_lines(plan.changes, await self._versions(plan.writes))]
        lines += [f"! {each}" for each in warned]
        lines += [] if self._is_brief else [summary_line(plan.changes)]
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

    def finish(self, plan: _Plan, response: Response | None, *, is_check: bool) -> None:
        """Print the outcome; for scripts, with the whole plan."""
        first, revision = plan.changes[0], response.index if response else plan.index
        text = "Nothing was written." if response is None else f"Written as revision {revision}."
        if is_check and plan.harms:
            text += " The write needs --yes, for the harm to calls above."
        data = {"Revision": revision, "Written": not is_check, "Plan": plan_hash(plan.changes)}
        if self._is_brief:
            data |= {"Kind": first.kind, "Name": first.name}
            entry = f"{first.kind} {first.name}"
            text = f"{entry} is unchanged." if response is None else f"Wrote {entry}."
        if self._call.output is Output.JSON:
            rows = list(map(change_json, plan.changes))
            data |= {"Changes": rows, "Warnings": plan.warnings, "Harms": plan.harms}
        self._call.show(data, printable(text))


class _Overtaken(Conflict):
    """An entry has changed since it was read."""


def _warn_of_ignored(files: Iterable[FiledEntry]) -> None:
    """Name the settings that have no effect, in entries that are parsed already."""
    for filed in files:
        warn(f"{filed.place}: {text}." for text in warnings(filed.body["Kind"], filed.body))


def _entries(paths: Sequence[Path]) -> list[FiledEntry]:
    """Read the entries of files, folders and stdin, in the given order."""
    found: list[FiledEntry] = []
    for path in paths:
        if path == STDIN:
            found += entries_in(read_all(sys.stdin.buffer, FILE_BYTES_MAX, "stdin"), "stdin")
        else:
            found += read_entries([path], ENTRIES_MAX)
    return found
