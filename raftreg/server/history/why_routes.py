"""/v1/history/why: reasons from the present rows, with times and actors from the history."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Final

from aiohttp import web

from raftreg.core.catalog import sidecars
from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.core.changes import fold
from raftreg.core.history.records import Record
from raftreg.core.history.spans import Span
from raftreg.core.history.why import address_of, reasons_of, standing_of
from raftreg.core.reads import ServiceEntry
from raftreg.durations import timestamp
from raftreg.errors import Gone, InvalidRequest
from raftreg.http.access.permissions import BY_HANDLER, Authorization
from raftreg.http.operation import route
from raftreg.http.reply import Reply
from raftreg.model import ServiceInstance, Status
from raftreg.runtime.slices import Busy, finish, listed
from raftreg.server.handlers import ReadRequest
from raftreg.server.history.endpoints import HistoryEndpoints
from raftreg.server.history.folder import Folder
from raftreg.server.history.json import (
    WhyInstanceJson,
    WhyJson,
    WhyReasonJson,
    WhyReplacedJson,
    by_json,
    gaps_json,
    with_cause,
)
from raftreg.server.history.moments import Present
from raftreg.server.history.table import Where, mark_of, of_nodes, of_service, replacements_mark
from raftreg.server.history.timeline import is_shown
from raftreg.server.kv.routes import split_target

REMOVED_MAX: Final = 100
_PREFIX: Final = "/v1/history/why/"
_DAY_MS: Final = 86_400_000
_RECORDS_READ_MAX: Final = 1000
_REPLACED_MAX: Final = 10
_UNDONE: Final = (
    "it was written to the catalog{} at index {}, but this host has an agent: register it there, "
    "with `raftreg services register` or PUT /v1/agent/service/register"
)


@dataclass
class _Recorded:
    """The records about a service.

    Attributes:
        failures: By node and id of a check, the change that has given it its present status.
        removals, gaps: Removals, the newest first, and gaps of the last day.
        has_more: There may be further removals.
        replacements: By node and id, the last day's changes of an address, the newest first.
        registrations: By node and id, the catalog write of an instance that anti-entropy removed.
    """

    failures: dict[tuple[str, str], Record] = field(default_factory=dict)
    removals: list[Record] = field(default_factory=list)
    gaps: list[Span] = field(default_factory=list)
    has_more: bool = False
    replacements: dict[tuple[str, str], list[Record]] = field(default_factory=dict)
    registrations: dict[tuple[str, str], Record] = field(default_factory=dict)


class WhyRoutes(HistoryEndpoints):
    """The endpoint of `raftreg why`."""

    @route("GET /v1/history/why/{name:(?s:.*)}", needs=BY_HANDLER, reads=True, answer=WhyJson)
    async def why(self, request: web.Request) -> Reply:
        """Tells why instances of a service are not in discovery, since when, and by whom."""
        name, _ = split_target(request, _PREFIX)
        if not name:
            raise InvalidRequest("Missing service name")
        reading = ReadRequest(self._context, request, cacheable=False)
        topics = sidecars.topics_health_service(name)
        found = await reading.find(topics, lambda now: sidecars.health_service(now.catalog, name))
        access, recorded, problem = reading.access, _Recorded(), ""
        access.note_topics(self._context.reads.catalog(), topics)
        try:
            query = partial(_recorded, name, found.value, self._present())
            recorded = await self._recorder.run(query)
        except (Busy, Gone) as error:
            problem = error.message
        removals = [each for each in recorded.removals if is_shown(each, access)]
        removed = _removed(removals, found.value, recorded, access)
        rows = await finish(listed(_instance(each, recorded, access) for each in found.value))
        body: WhyJson = {
            "Instances": rows + removed[:REMOVED_MAX],
            "MoreRemoved": len(removed) > REMOVED_MAX or (recorded.has_more and bool(removals)),
            "Gaps": gaps_json(("catalog", gap) for gap in recorded.gaps + self._unknown()),
            "Problem": problem,
        }
        return reading.reply(found.index, body)


def _recorded(name: str, entries: list[ServiceEntry], now: Present, folder: Folder) -> _Recorded:
    """Read the history of a service. A time that a gap or a restore makes uncertain is left out."""
    file, newest, day_ms = folder.files["catalog"], now.index, folder.now_ms - _DAY_MS
    checks = (row for entry in entries for row in entry.checks)
    failing = {(row.node, row.check_id): row for row in checks if row.status is not Status.PASSING}
    failures = {
        (each.node, each.name): each
        for each in file.table.last_marked([mark_of(*key) for key in failing], newest)
        if each.index > now.restored
        and not file.gaps(each.index, failing[each.node, each.name].modify_index, 0)
    }

    def of_last_day(mark: int) -> tuple[list[Record], bool]:
        where = Where("mark > 0 AND mark = ? AND idx <= ?", (mark, newest))
        rows, is_cut = file.table.select(where, "by_mark", "idx DESC, pos DESC", _RECORDS_READ_MAX)
        records = [file.shown(record) for record, _ in rows if record.time_ms >= day_ms]
        return records, is_cut and len(records) == len(rows)

    removals, has_more = of_last_day(mark_of(fold(name)))
    replacements: dict[tuple[str, str], list[Record]] = {}
    for each in of_last_day(replacements_mark(name))[0]:
        replacements.setdefault((each.node, each.name), []).append(each)
    gaps = [gap for part, gap in folder.gaps(newest) if part == "catalog" and gap.to_ms >= day_ms]
    return _Recorded(failures, removals, gaps, has_more, replacements, _undone(removals, folder))


def _undone(removals: list[Record], folder: Folder) -> dict[tuple[str, str], Record]:
    """Return `_Recorded.registrations` for the last removal of each instance."""
    last, found = {(each.node, each.name): each for each in reversed(removals)}, {}
    for key, each in last.items():
        if each.actor.reported and each.actor.reported.cause == "anti-entropy":
            where = Where("idx = ?", (each.born,)) & of_service(each.service) & of_nodes(key[:1])
            for row, _ in folder.files["catalog"].table.select(where, "by_place", "idx, pos", 64)[
                0
            ]:
                is_by_agent = row.actor.reported and row.actor.reported.node
                if (row.kind, row.node, row.name) == ("instance", *key) and not is_by_agent:
                    found[key] = row
    return found


def _instance(entry: ServiceEntry, recorded: _Recorded, access: Authorization) -> WhyInstanceJson:
    reasons = [
        _reason(check.check_id, text, recorded.failures.get((check.node, check.check_id)), access)
        for check, text in reasons_of(entry)
    ]
    row = entry.service
    replaced = _replaced(row, recorded.replacements.get((row.node, row.id), ()), access)
    return WhyInstanceJson(
        Node=row.node, ID=row.id, State=standing_of(entry), Reasons=reasons, Replaced=replaced
    )


def _replaced(
    row: ServiceInstance, records: Iterable[Record], access: Authorization
) -> list[WhyReplacedJson]:
    """Return the last other addresses of an instance since its creation, each once."""
    last: dict[str, Record] = {}
    for each in records:
        if each.index > row.create_index and each.former_address != address_of(row):
            last.setdefault(each.former_address, each)
    return [
        {
            "Address": address,
            "Index": each.index,
            "Time": timestamp(each.time_ms),
            "By": by_json(each.actor, access),
        }
        for address, each in islice(last.items(), _REPLACED_MAX)
    ]


def _removed(
    removals: Iterable[Record],
    entries: list[ServiceEntry],
    recorded: _Recorded,
    access: Authorization,
) -> list[WhyInstanceJson]:
    """Return the instances that have not returned, each with its last removal."""
    seen = {(entry.service.node, entry.service.id) for entry in entries}
    found: list[WhyInstanceJson] = []
    for each in removals:
        if (each.node, each.name) not in seen and len(found) <= REMOVED_MAX:
            seen.add((each.node, each.name))
            why = _reason("", "deregistered", each, access)
            why["Text"], why["Cause"] = with_cause(why["Text"], each, access)
            reasons = [why]
            if written := recorded.registrations.get((each.node, each.name)):
                by = by_json(written.actor, access)
                text = _UNDONE.format(f" by {by['Text']}" if by else "", written.index)
                reasons.append(_reason("", text, None, access))
            found.append(
                WhyInstanceJson(
                    Node=each.node, ID=each.name, State="removed", Reasons=reasons, Replaced=[]
                )
            )
    return found


def _reason(check_id: str, text: str, since: Record | None, access: Authorization) -> WhyReasonJson:
    """Return a reason. The agent or server that has only observed a failure is not its actor."""
    found = WhyReasonJson(CheckID=check_id, Text=text, Cause="", Index=None, Time=None, By=None)
    if since is not None:
        found["Index"], found["Time"] = since.index, timestamp(since.time_ms)
        reported = since.actor.reported
        was_set = since.action == "changed" and reported is not None and reported.accessor
        if not check_id or is_maintenance(check_id) or was_set:
            found["By"] = by_json(since.actor, access)
    return found
