"""The rows of a report that count while access control is enforced. Pure.

A row counts if the reporter may speak for the calling service. Rows that judge the called service
(versions in a rollout, durations of failures, instances) also need a caller that the intentions let
through. Other rows are left out, and the report is not refused: an agent's report holds the rows of
many proxies.
"""

from collections.abc import Callable, Mapping
from functools import cache, partial

import msgspec

from raftreg.core.catalog.rows import written_services
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import fold
from raftreg.core.config import intentions
from raftreg.core.config.entry_table import ConfigTable
from raftreg.mesh.stats.report import MeshReport
from raftreg.mesh.stats.traffic import OTHERS
from raftreg.runtime.steps import Steps

#: Calling service ("": unknown) and called service.
Call = tuple[str, str]
SpeaksFor = Callable[[str], bool]


def own_rows(
    report: MeshReport, speaks_for: SpeaksFor, catalog: Catalog, entries: ConfigTable
) -> Steps[MeshReport]:
    """Return a report with the rows that count, in steps (`raftreg.runtime.slices`).

    Calls of unknown or remote callers and blocked TCP connections are reported by the called
    service, and judge nothing.
    """
    exists = cache(partial(_exists, catalog))
    calls = {}
    for caller, called in _calls(report):
        if speaks_for(caller or called):
            found = intentions.deciding(entries, caller, called)
            # The intentions of a name that only routes to other services decide about no call.
            is_denied = found is not None and found.action == "deny" and exists(called)
            calls[caller, called] = bool(caller) and not is_denied
        yield
    return _only(report, calls, speaks_for)


def _calls(report: MeshReport) -> set[Call]:
    """Return the pairs of services that a report is about."""
    calls = {(row.key.caller, row.key.destination) for row in report.traffic.rows}
    calls.update((row.caller, row.service) for row in report.legs)
    calls.update((row.caller, row.service) for row in report.breakers)
    calls.update((report.service or row.caller, row.service) for row in report.causes)
    if report.service:  # in an agent's report only the rows above tell who the callers are
        calls.update((report.service, called) for called in report.recoveries)
        calls.update((report.service, row.service) for row in report.instances)
        calls.update((report.service, row.service) for row in report.paths)
    return calls - {(OTHERS, OTHERS)}


def _only(report: MeshReport, calls: Mapping[Call, bool], speaks_for: SpeaksFor) -> MeshReport:
    """Return a report with the rows of certain calls, and with the sums that have no names.

    Args:
        report: The whole report.
        calls: The calls, and whether they may judge the called service.
        speaks_for: The services whose blocked connections count, whoever has called.
    """
    judged = {called for (_, called), may_judge in calls.items() if may_judge} | {OTHERS}
    counted = {*calls, (OTHERS, OTHERS)}
    rows = (
        row
        for row in report.traffic.rows
        if (row.key.caller, row.key.destination) in counted
        or (not row.count and not row.retries and speaks_for(row.key.destination))
    )
    return msgspec.structs.replace(
        report,
        traffic=msgspec.structs.replace(report.traffic, rows=tuple(rows)),
        legs=tuple(row for row in report.legs if calls.get((row.caller, row.service))),
        breakers=tuple(row for row in report.breakers if (row.caller, row.service) in calls),
        recoveries={name: seen for name, seen in report.recoveries.items() if name in judged},
        instances=tuple(row for row in report.instances if row.service in judged),
        paths=tuple(row for row in report.paths if row.service in judged),
        causes=tuple(
            row for row in report.causes if calls.get((report.service or row.caller, row.service))
        ),
    )


def of_agent(catalog: Catalog, node: str, may_write: SpeaksFor) -> SpeaksFor:
    """Return the function that tells for which services the agent of a node speaks.

    These are the services with an instance or a sidecar on its node, those that its token may
    write, and those without any instance: a program that only makes calls need not be registered.
    """
    here = {fold(name) for row in catalog.services_of(node) for name in written_services(row)}
    return cache(lambda name: fold(name) in here or may_write(name) or not _exists(catalog, name))


def _exists(catalog: Catalog, service: str) -> bool:
    """Return whether a service has an instance or a sidecar."""
    return bool(catalog.instances(service) or catalog.connected(service))
