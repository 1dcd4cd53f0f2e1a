"""The problem of a service whose calls fail, with the hop at which callers saw that. Pure."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from shlex import quote
from typing import Any, Final

import msgspec

from raftreg.config import join_host_port
from raftreg.core.catalog import sidecars
from raftreg.core.catalog.rows import mesh_service
from raftreg.core.changes import fold
from raftreg.core.config.entries.gateway_effects import EXTERNAL
from raftreg.core.config.entries.gateways import LinkedService
from raftreg.core.config.entries.mesh_settings import Bandwidth, TimeoutSettings
from raftreg.core.config.entry_table import GLOBAL, ConfigTable
from raftreg.core.config.outside_services import listed_services, wants_tls
from raftreg.core.state import State
from raftreg.mesh.chaos.gates import unfinished
from raftreg.mesh.settings_reader import stored_settings
from raftreg.mesh.stats.failing_calls import Failing
from raftreg.mesh.types import Cause
from raftreg.model import SIDECAR_CHECK_PREFIX, Check, ServiceInstance, Status
from raftreg.problems import Found, Problem
from raftreg.schema.catalog.proxies import sidecar_id
from raftreg.server.catalog.problems import short_output
from raftreg.wording import duration_text, listed

#: Failing services that are listed.
SERVICES_MAX: Final = 100
_LIMITS_MAX: Final = 4

#: The observation of the callers. `program` names an instance, `port` the place that they dial.
_SEEN: Final[Mapping[Cause | None, str]] = {
    None: "They get status 5xx or no response from {program}.",
    Cause.STATUS: "The program of {program} responds with status 5xx.",
    Cause.CONNECT: "Callers can't connect to {port}.",
    Cause.REFUSED: "Connections are refused at {port}.",
    Cause.UNANSWERED: "Connections get no answer from {port}.",
    Cause.UNREACHABLE: "The network reports no route to {port}.",
    Cause.UNRESOLVED: "Callers can't resolve the name in {port}.",
    Cause.NOT_LISTENING: "The sidecar of {program} gets no usable connection to its program.",
    Cause.TLS: "The TLS handshake fails at {port}.",
    Cause.STALLED: "Callers connect, but the TLS handshake does not end at {port}.",
    Cause.PROTOCOL: "Callers send HTTP, and get another protocol from {program}.",
    Cause.RESET: "Connections to {program} are closed without a response.",
    Cause.TIMEOUT: "They time out: no response of {program} reaches the callers.",
    Cause.ABANDONED: "Callers give up before {program} responds.",
    Cause.NO_INSTANCE: "Callers find no healthy instance.",
    Cause.BREAKER: "Its circuit breaker is open.",
    Cause.BULKHEAD: "Its bulkhead is full: too many calls are open at a time.",
    Cause.RATE_LIMIT: "They exceed its rate limit.",
    Cause.DENIED: "An intention denies them.",
    Cause.FAULT: "A fault is injected for a test.",
}
#: The next step, unless it is `raftreg why`, or the entry of a limit.
_NEXT: Final[Mapping[Cause | None, str]] = {
    Cause.STATUS: "`raftreg mesh top --once --service {name}` shows the calls.",
    Cause.PROTOCOL: "Run `raftreg why {name}`. A service that does not speak HTTP needs "
    '"Protocol": "tcp" in its service-defaults.',
    Cause.BREAKER: "`raftreg mesh breakers` shows where.",
    Cause.DENIED: "`raftreg intention list` shows the intentions.",
}
_UNCONNECTED: Final = (Cause.CONNECT, Cause.REFUSED, Cause.UNANSWERED, Cause.UNREACHABLE)
#: Problems of the state that explain a cause. Proxies may report none for lack of an instance.
_EFFECT_OF: Final[Mapping[Cause | None, str]] = {
    None: "no_usable_instance",
    Cause.NO_INSTANCE: "no_usable_instance",
    Cause.DENIED: "calls_denied",
}
#: Groups of the `Raftreg` block.
_GROUPS: Final[Mapping[Cause | None, str]] = {
    Cause.TIMEOUT: "Timeouts",
    Cause.BULKHEAD: "Bulkhead",
    Cause.RATE_LIMIT: "RateLimit",
    Cause.FAULT: "Faults",
}
#: Fields of `Timeouts` that do not limit the wait for a response.
_NOT_HIT: Final = ("Idle", "Drain", "HeedCaller")


def failing_calls(failing: Iterable[Failing], state: State, wall_s: float) -> Found:
    """Yield one problem for each service with failing calls."""
    by_service: dict[str, list[Failing]] = {}
    for each in failing:
        scope = each.scope
        if len(by_service) >= SERVICES_MAX and scope.service not in by_service:
            continue
        # An instance that is gone or critical gets no more calls.
        if "".join(scope).isprintable() and (not scope.instance or _healthy(state, scope.instance)):
            scope = scope._replace(service=_service(state, scope.service))
            by_service.setdefault(scope.service, []).append(each._replace(scope=scope))
        yield None
    experiments = {
        fold(each.fault.upstream or each.service): number
        for number, each in (unfinished(state.config) if by_service else {}).items()
        if each.is_open and each.began_ms
    }
    outside = listed_services(state.config) if by_service else {}
    for service in sorted(by_service):
        widest, name = _widest(by_service[service]), fold(service)
        yield _problem(widest, state, wall_s, experiments.get(name), outside.get(name))


def rejected_calls(upstreams: Sequence[str], state: State) -> Found:
    """Yield a warning for each service whose calls get 4xx. Without a change, clients may err."""
    names = {_service(state, it) for it in upstreams[:SERVICES_MAX] if it.isprintable()}
    for name in sorted(names):
        yield Problem(
            "calls_rejected",
            f"Nearly all calls to {name} get status 4xx. Before a change, most succeeded.",
            "Check that change. " + _NEXT[Cause.STATUS].format(name=quote(name)),
            warning=True,
            subject=f"service {name}",
            reads=(("service", name),),
            needs_change=True,
        )


def _service(state: State, upstream: str) -> str:
    """Return the service of an upstream, whose name may be `subset.service` or `service:port`."""
    names = (upstream, upstream.rpartition(":")[0], upstream.partition(".")[2])
    return next((name for name in names if name in state.catalog.service_names()), upstream)


def _widest(failing: Sequence[Failing]) -> list[Failing]:
    """Return the scopes of the widest kind: all calls, callers, instances, calling hosts."""

    def rank(each: Failing) -> tuple[bool, ...]:
        scope = each.scope
        return _is_minor(each), bool(scope.host), bool(scope.instance), bool(scope.caller)

    best = min(map(rank, failing))
    return sorted((each for each in failing if rank(each) == best), key=lambda each: each.scope)


def _is_minor(failing: Failing) -> bool:
    """Return whether calls avoid the fault, or one caller's own requests may be its cause."""
    return failing.is_avoided or (failing.cause is Cause.STATUS and bool(failing.scope.caller))


def _problem(
    failing: Sequence[Failing],
    state: State,
    wall_s: float,
    experiment: str | None,
    linked: LinkedService | None,
) -> Problem:
    first, scopes = failing[0], [each.scope for each in failing]
    service = first.scope.service
    cause = _cause(first, state.config, wall_s)
    row = _healthy(state, first.instance) if first.instance else _only_instance(state, service)
    fact = _seen(cause, row, state, linked)
    remedy = _NEXT.get(cause, "Run `raftreg why {name}`.").format(name=quote(service))
    reads = {("service", name) for each in scopes for name in (service, each.caller)}
    reads |= {("node", each.host or each.instance.partition("/")[0]) for each in scopes}
    reads |= {("service", EXTERNAL)} if linked else set()
    reads |= {("node", row.node)} if row and "{" in _SEEN[cause] else set()
    if row and cause in _UNCONNECTED and (check := _bypassed(state, row)):
        fact = f"The sidecar of {row.id} on {row.node} reports: {short_output(check.output)}. "
        fact += "Callers bypass it, and get no connection to the program."
        reads.add(("service", check.service_name))
    elif limits := list(_limits(cause, state.config, service)):
        fact += f" Set: {'; '.join(text for text, _ in limits)}."
        remedy = f"`raftreg config read {limits[0][1]}` shows the entry. {remedy}"
    elif cause is Cause.TIMEOUT:
        fact += f" Its timeout is {duration_text(TimeoutSettings().request_s)}."
    if experiment is not None:
        fact = f"Chaos experiment {experiment} injects a fault."
        remedy = f"Wait for its end, or run `raftreg chaos stop {quote(experiment)}`."
    if first.breaker_open and cause is not Cause.BREAKER:
        fact += " So its circuit breaker is open."
    if first.is_avoided:
        fact += " Callers have ejected it, and will try it again."
    about = {f"host {name}" for kind, name in reads if kind == "node" and name}
    about |= {f"service {each.caller}" for each in scopes if each.caller}
    return Problem(
        "calls_failing",
        f"Most calls {_which(failing)} fail. {fact}",
        remedy,
        warning=_is_minor(first) or bool(experiment and first.scope.instance),
        subject=f"service {service}",
        reads=tuple(sorted(each for each in reads if each[1])),
        effect_of=_EFFECT_OF.get(cause, ""),
        about=tuple(sorted(about - {f"service {service}"})),
    )


def _seen(
    cause: Cause | None, row: ServiceInstance | None, state: State, linked: LinkedService | None
) -> str:
    """Describe a cause at the row that callers dial. `linked` lists an outside service."""
    program = port = "an instance"
    if row is not None:
        address = join_host_port(row.address or state.catalog.nodes[row.node].address, row.port)
        own, own_port, whose = row, row.port, "port"
        if sidecars.is_sidecar(row):
            own = next(iter(sidecars.represented(state.catalog, row, mesh_service(row), ())), row)
            own_port, whose = row.proxy.get("LocalServicePort") or own.port, "sidecar"
        program = f"{own.id} on {row.node} (port {own_port})"
        port = f"{address}, the {whose} of {own.id} on {row.node}"
        if linked is not None:
            program = port = f"the outside service at {address}"
    fact = _SEEN[cause].format(program=program, port=port)
    if cause is Cause.TLS and linked is not None and wants_tls(linked):
        trusted = linked.get("CAFile") or "the system's roots"
        fact += f" Callers verify the name {linked.get('SNI')} against {trusted}."
    return fact


def _bypassed(state: State, row: ServiceInstance) -> Check | None:
    """Return the failing check of an instance's sidecar, because of which callers dial the row."""
    check = state.catalog.check(row.node, SIDECAR_CHECK_PREFIX + sidecar_id(row.id))
    return check if check and check.status is Status.CRITICAL and check.output else None


def _which(failing: Sequence[Failing]) -> str:
    """Describe scopes of one kind."""
    scopes = [each.scope for each in failing]
    service = scopes[0].service
    if scopes[0].instance:
        hosts = sorted({each.instance.partition("/")[0] for each in scopes})
        count = "an instance" if len(scopes) == 1 else f"{len(scopes)} instances"
        return f"to {count} of {service} on {listed(hosts)}"
    callers = [f"{each.caller} on {each.host}" if each.host else each.caller for each in scopes]
    return f"from {listed(callers)} to {service}" if scopes[0].caller else f"to {service}"


def _cause(failing: Failing, entries: ConfigTable, wall_s: float) -> Cause | None:
    """Return the cause. Proxies see an injected delay as a timeout, and Envoy reports no faults."""
    scope = failing.scope
    is_injected = failing.cause in (None, Cause.TIMEOUT, Cause.ABANDONED) and any(
        wall_s < rule.until_unix_s
        and rule.percent >= 50
        and not isinstance(rule.fault, Bandwidth)
        and (not scope.caller or rule.covers(scope.caller))
        for rule in stored_settings(entries, scope.service).faults
    )
    return Cause.FAULT if is_injected else failing.cause


def _limits(cause: Cause | None, entries: ConfigTable, service: str) -> Iterator[tuple[str, str]]:
    """Yield the written limits of the kind that was hit: field with value, and kind with name."""
    group, defaults = _GROUPS.get(cause, ""), entries.defaults(service)
    blocks: tuple[Mapping[str, Any], ...] = defaults, entries.proxy_defaults()
    own, shared = ((it.get("Raftreg") or {}).get(group) for it in blocks)
    routes = (entries.of_service("service-router", service) or {}).get("Routes") or ()
    written: list[tuple[str, str, object]] = []
    if cause is Cause.TIMEOUT:
        targets = [("service-router", each.get("Destination") or {}) for each in routes]
        for kind, part in (*targets, ("service-resolver", entries.resolver(service) or {})):
            written.append((kind, "RequestTimeout", part.get("RequestTimeout")))
        field = "LocalRequestTimeoutMs"
        written.append(("service-defaults", field, defaults.get(field)))
    elif cause in (Cause.UNANSWERED, Cause.STALLED):
        resolver: Mapping[str, Any] = entries.resolver(service) or {}
        written.append(("service-resolver", "ConnectTimeout", resolver.get("ConnectTimeout")))
    kind, block = ("proxy-defaults", shared) if own is None else ("service-defaults", own)
    fields = block.items() if isinstance(block, Mapping) else ()
    written += [(kind, f"{group}.{key}", value) for key, value in fields if key not in _NOT_HIT]
    written += [(kind, group, block)] if isinstance(block, list | tuple) else []
    for kind, field, value in islice((each for each in written if each[2]), _LIMITS_MAX):
        text = value if isinstance(value, str) else msgspec.json.encode(value).decode()
        name = GLOBAL if kind == "proxy-defaults" else quote(service)
        yield f"{field} {short_output(text)} in {kind}", f"{kind} {name}"


def _healthy(state: State, key: str) -> ServiceInstance | None:
    """Return the instance with a key; None if it is critical, or not in this datacenter."""
    node, _, service_id = key.partition("/")
    row = state.catalog.service(node, service_id)
    if row is None or any(c.status is Status.CRITICAL for c in state.catalog.health_checks(row)):
        return None
    return row


def _only_instance(state: State, service: str) -> ServiceInstance | None:
    """Return the instance that callers reach, if there is just one: Envoy names none."""
    rows = state.catalog.connected(service) or state.catalog.instances(service)
    return _healthy(state, f"{rows[0].node}/{rows[0].id}") if len(rows) == 1 else None
