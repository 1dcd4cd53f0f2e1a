"""Findings about services that would not survive a failure, each with its remedy. Pure.

Every function in `_FINDERS` looks for one kind of finding. A text in a command is quoted, since
users choose the names of services and keys.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypedDict

from raftreg.core import reads
from raftreg.core.changes import fold
from raftreg.core.config.entries import SERVICE_DEFAULTS
from raftreg.core.config.entries.chaos import ObjectiveSettings
from raftreg.core.config.entries.settings import MeshConfigError
from raftreg.core.config.outside_services import listed_services
from raftreg.core.dates import DAY_MS, index_at
from raftreg.core.mesh import reads as mesh_reads
from raftreg.core.reads import ServiceEntry
from raftreg.core.state import State
from raftreg.durations import format_duration
from raftreg.mesh.by_call import passed_as_tcp
from raftreg.mesh.chaos.gates import chaos_settings, service_of
from raftreg.mesh.remedies import command, write_command
from raftreg.mesh.settings import DEFAULTS
from raftreg.mesh.settings_reader import service_settings
from raftreg.model import SERF_HEALTH, SERVER_SERVICE, KVEntry, Status
from raftreg.problems import Problem
from raftreg.runtime.steps import Steps
from raftreg.schema.catalog.proxies import PASSED_AS_TCP
from raftreg.wording import with_and

CRITICAL_DAYS: Final = 7
UNWRITTEN_DAYS: Final = 90
ROTATE_ROOT: Final = "raftreg mesh rotate-root"
#: Findings of one kind in a response.
FINDINGS_MAX: Final = 100
#: Keys of raftreg itself.
_OWN_KEYS: Final = "raftreg/"


class FindingJson(TypedDict):
    """A finding.

    `Kind` is `long-critical`, `no-checks`, `one-instance`, `call-settings`, `empty-schedule`,
    `passed-as-tcp`, `root-ends` or `old-key`. `Service` is empty for a key, and `Key` for a
    service. `Fix` is a command if there is one.
    """

    Kind: str
    Service: str
    Key: str
    What: str
    Why: str
    Fix: str


class FindingsJson(TypedDict):
    """Findings about services and keys.

    `Unknown` has the kinds that could not be looked for, each with the reason.
    """

    Findings: list[FindingJson]
    Unknown: dict[str, str]


#: Findings, with None after other work: there the caller may pause.
_Rows = Iterator[FindingJson | None]


class Undated(Exception):
    """The registry does not know what it held at a time in the past."""


class Service(NamedTuple):
    """A service with its instances. `in_mesh`: some instance has a sidecar.

    `is_outside`: its provider runs the instances, behind one name.
    """

    name: str
    entries: Sequence[ServiceEntry]
    in_mesh: bool
    is_outside: bool


def findings(
    state: State,
    keys: Iterable[KVEntry],
    now_ms: int,
    service: str = "",
    ending_root: Problem | None = None,
    only: str = "",
) -> Steps[FindingsJson]:
    """Return the findings about all services and keys, or about one service, in small steps.

    Args:
        state: The registry, whose catalog has only the rows that the caller may see.
        keys: The keys that the caller may see.
        now_ms: Wall time.
        service: Name of the service; "" for all, and for keys and certificates.
        ending_root: The problem of an imported root certificate of the mesh that ends soon.
        only: The kind to look for; "" for all.
    """
    services = (yield from _services(state, service)) if only in ("", *_FINDERS) else []
    kinds = {kind: find(state, services, now_ms) for kind, find in _FINDERS.items()}
    kinds[PASSED_AS_TCP] = _passed_as_tcp(state, service)
    if not service:
        kinds["root-ends"] = _ending_root(ending_root)
        kinds["old-key"] = _old_keys(state, keys, now_ms)
    found = FindingsJson(Findings=[], Unknown={})
    for kind, rows in kinds.items():
        if only not in ("", kind):
            continue
        try:
            found["Findings"] += yield from _first(rows)
        except Undated as error:
            found["Unknown"][kind] = str(error)
    return found


def _first(rows: _Rows) -> Steps[list[FindingJson]]:
    """Return the first `FINDINGS_MAX` findings."""
    found: list[FindingJson] = []
    for row in rows:
        if row is not None:
            found.append(row)
        if len(found) == FINDINGS_MAX:
            break
        yield
    return found


def _services(state: State, only: str) -> Steps[list[Service]]:
    """Return the services of users, by name; `only` names one of them, or is ""."""
    catalog = state.catalog
    names = {}
    for row in catalog.all_services():
        if (name := service_of(row)) and name != SERVER_SERVICE:
            names[fold(name)] = name
        yield
    found, outside = [], listed_services(state.config)
    for folded in sorted(names.keys() & {fold(only)} if only else names):
        name = names[folded]
        proxies = mesh_reads.health_connected(catalog, name).value
        # A service may have registered only its sidecars.
        entries = reads.health_service(catalog, name).value or proxies
        found.append(
            Service(name, entries, bool(proxies) and folded not in outside, folded in outside)
        )
        yield
    return found


# -- instances -------------------------------------------------------------------------------------


def _long_critical(state: State, services: Sequence[Service], now_ms: int) -> _Rows:
    """Look for instances that have been critical for a week.

    On hosts with an agent only their own checks count: such a host is forgotten when it is away.
    """
    last = _index_before(state, now_ms, CRITICAL_DAYS)
    for service in services:
        yield None
        for entry in service.entries:
            row = entry.service
            has_agent = any(check.check_id == SERF_HEALTH for check in entry.checks)
            if any(
                check.modify_index <= last
                and check.status is Status.CRITICAL
                and (check.service_id or not has_agent)
                for check in entry.checks
            ):
                by_agent = f"On {row.node}: {command('services deregister', row.id)}"
                yield _of_service(
                    "long-critical",
                    service.name,
                    f"{row.id} on {row.node} has been critical for {CRITICAL_DAYS} days.",
                    "Nobody needs it, or nobody has noticed.",
                    by_agent
                    if has_agent
                    else command("services deregister", row.id, node=[row.node]),
                )


def _without_checks(state: State, services: Sequence[Service], now_ms: int) -> _Rows:
    """Look for services of which no instance has a check of its own."""
    del state, now_ms
    for service in services:
        yield None
        if not any(check.service_id for entry in service.entries for check in entry.checks):
            yield _of_service(
                "no-checks",
                service.name,
                f"{service.name} has no health checks.",
                "Instances that fail keep getting calls.",
                command("external add", service.name, "URL")
                if service.is_outside
                else "Add a check to its definition, then: raftreg services register FILE",
            )


def _single(state: State, services: Sequence[Service], now_ms: int) -> _Rows:
    """Look for services with one healthy instance or none."""
    del state, now_ms
    for service in services:
        yield None
        healthy = [each for each in service.entries if each.status is not Status.CRITICAL]
        if len(healthy) <= 1 and not service.is_outside:
            yield _of_service(
                "one-instance",
                service.name,
                f"{service.name} has {'one' if healthy else 'no'} healthy instance.",
                "If it fails, so do all calls." if healthy else "All calls to it fail.",
                "Start another instance, on another host.",
            )


# -- settings --------------------------------------------------------------------------------------


def _settings(state: State, services: Sequence[Service], now_ms: int) -> _Rows:
    """Look for services of the mesh without a timeout, retries or an objective."""
    del now_ms
    for service in services:
        yield None
        if not service.in_mesh:
            continue
        shared, own = state.config.proxy_defaults(), state.config.defaults(service.name)
        block: Mapping[str, Any] = own.get("Raftreg") or {}
        try:
            present = service_settings(shared.get("Raftreg"), block)
        except MeshConfigError:  # possible after the restore of an old snapshot
            continue
        missing: dict[str, Mapping[str, Any]] = {}
        if present.timeouts.request_s == 0:
            request = format_duration(DEFAULTS.timeouts.request_s)
            missing["a timeout"] = {"Timeouts": {"Request": request}}
        if present.retry.retries_max == 0:
            missing["retries"] = {"Retry": {"RetriesMax": DEFAULTS.retry.retries_max}}
        if "Objective" not in block:
            goal = ObjectiveSettings()
            missing["an objective"] = {
                "Objective": {"ErrorRate": goal.error_rate, "P99": format_duration(goal.p99_s)}
            }
        if missing:
            yield _of_service(
                "call-settings",
                service.name,
                f"Calls to {service.name} lack {with_and(list(missing))}.",
                "Callers wait for a slow instance, see each failure, or nobody knows what is too "
                "bad.",
                _write_command(state, service.name, missing.values()),
            )


def _passed_as_tcp(state: State, only: str) -> _Rows:
    """Look for services of HTTP/2 and gRPC that raftreg's own sidecar carries."""
    for found in passed_as_tcp(state.catalog, state.config):
        if found is None or fold(only) not in ("", fold(found.service)):
            yield None
            continue
        yield _of_service(
            PASSED_AS_TCP,
            found.service,
            f"{found.sidecar} carries {found.service} as TCP, and sees no single call.",
            found.why,
            "Run `raftreg envoy` there in place of `raftreg proxy`: see docs/guides/grpc.md.",
        )


def _write_command(
    state: State, service: str, groups: Iterable[Mapping[str, Mapping[str, Any]]]
) -> str:
    """Return the command that changes fields in the service-defaults of a service.

    Args:
        state: The registry.
        service: Name of the service.
        groups: Groups of `Raftreg` with the fields to write. None deletes a field.
    """
    name = state.config.spelling(SERVICE_DEFAULTS, service)
    entry = state.config.get((SERVICE_DEFAULTS, name))
    body = {} if entry is None else entry.body
    block = dict(body.get("Raftreg") or {})
    for group in groups:
        for key, fields in group.items():
            changed = {**(block.get(key) or {}), **fields}
            block[key] = {field: value for field, value in changed.items() if value is not None}
    return write_command({"Kind": SERVICE_DEFAULTS, "Name": name, **body, "Raftreg": block})


def _empty_schedules(state: State, services: Sequence[Service], now_ms: int) -> _Rows:
    """Look for schedules of random kills without an instance."""
    del now_ms
    present = {fold(each.name) for each in services}
    for name in state.config.names(SERVICE_DEFAULTS):
        yield None
        if chaos_settings(state.config, name).schedule is None or fold(name) in present:
            continue
        yield _of_service(
            "empty-schedule",
            name,
            f"{name} has a schedule of random kills and no instance.",
            "The service was renamed or removed, or its instances are missing.",
            _write_command(state, name, [{"Chaos": {"Schedule": None}}]),
        )


# -- the registry ----------------------------------------------------------------------------------


def _ending_root(problem: Problem | None) -> _Rows:
    """Show the problem of a root certificate as a finding."""
    if problem is None:
        return
    yield FindingJson(
        Kind="root-ends",
        Service="",
        Key="",
        What=problem.fact,
        Why="The command lets the registry make the next root, and renew it; "
        "docs/guides/sidecar.md tells how to import another one.",
        Fix=ROTATE_ROOT,
    )


def _old_keys(state: State, keys: Iterable[KVEntry], now_ms: int) -> _Rows:
    """Look for keys without a TTL that nobody has written for a long time."""
    last = _index_before(state, now_ms, UNWRITTEN_DAYS)
    for entry in keys:
        key = entry.key
        if entry.modify_index > last or entry.ttl_ms or entry.session or key.startswith(_OWN_KEYS):
            yield None
            continue
        yield FindingJson(
            Kind="old-key",
            Service="",
            Key=key,
            What=f"The key {key} was not written for {UNWRITTEN_DAYS} days, and has no TTL.",
            Why="It may be left over. Reads are not recorded: ask its owner.",
            Fix=command("kv delete", key),
        )


# -- texts -----------------------------------------------------------------------------------------


def _of_service(kind: str, service: str, what: str, why: str, fix: str) -> FindingJson:
    return FindingJson(Kind=kind, Service=service, Key="", What=what, Why=why, Fix=fix)


def _index_before(state: State, now_ms: int, days: int) -> int:
    """Return an index from before this number of days.

    Raises:
        Undated: None is known.
    """
    found = index_at(state, now_ms - days * DAY_MS)
    if found is None:
        raise Undated(f"the registry has dated its changes for less than {days} days")
    return found


_Finder = Callable[[State, Sequence[Service], int], _Rows]
_FINDERS: Final[Mapping[str, _Finder]] = {
    "long-critical": _long_critical,
    "no-checks": _without_checks,
    "one-instance": _single,
    "call-settings": _settings,
    "empty-schedule": _empty_schedules,
}
