"""The problem of a service whose calls fail, with the cause that counts and entries show. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from shlex import quote
from typing import Final

from raftreg.config import join_host_port
from raftreg.core.changes import fold
from raftreg.core.config.entries.gateway_effects import EXTERNAL
from raftreg.core.config.entries.gateways import LinkedService
from raftreg.core.config.entries.mesh_settings import Bandwidth
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.config.outside_services import listed_services, wants_tls
from raftreg.core.state import State
from raftreg.mesh.chaos.gates import unfinished
from raftreg.mesh.settings_reader import stored_settings
from raftreg.mesh.stats.failing_calls import Failing
from raftreg.mesh.types import Cause
from raftreg.model import ServiceInstance, Status
from raftreg.problems import Found, Problem
from raftreg.wording import duration_text, listed

#: Failing services that are listed.
SERVICES_MAX: Final = 100

_TOP: Final = "`raftreg mesh top --once --service {name}` shows the calls."
#: Fact and remedy. `at` names an instance, `entry` is the command that shows the setting.
_TEXTS: Final[Mapping[Cause | None, tuple[str, str]]] = {
    None: ("They get status 5xx or no response.", f"Read the program's log. {_TOP}"),
    Cause.STATUS: (
        "The program itself responds with status 5xx.",
        f"Read the log of the program that is called at {{at}}. {_TOP}",
    ),
    Cause.CONNECT: (
        "Callers can't connect to {at}, although no check of it fails: a firewall blocks the port, "
        "nothing listens there, or the address or a route is wrong.",
        f"Open the port in that host's firewall, or let the program listen there. {_TOP}",
    ),
    Cause.NOT_LISTENING: (
        "The program does not listen behind the sidecar of {at}, or does not speak HTTP.",
        "Start it, or correct its port: `raftreg services show {name}` shows the registered one.",
    ),
    Cause.TLS: (
        "The TLS handshake with {at} fails: a certificate is missing or refused, or another "
        "program has the port.",
        "Run `raftreg doctor` on the calling and the called host, and compare their clocks.",
    ),
    Cause.STALLED: (
        "Callers connect to {at}, but the TLS handshake stalls: the network drops large packets "
        "(MTU), or the sidecar hangs.",
        "Compare the MTU along the path, as with `tracepath`, and check the load of that sidecar.",
    ),
    Cause.PROTOCOL: (
        "Its protocol is wrong: {at} is called by HTTP, and responds with something else.",
        'Correct its port, or set "Protocol": "tcp" in its service-defaults.',
    ),
    Cause.RESET: (
        "Connections to {at} are closed without a response.",
        f"Read the program's log: it crashes, or expects another protocol, such as TLS. {_TOP}",
    ),
    Cause.TIMEOUT: (
        "They time out{timeout}.",
        "Find out why {at} is slow, or raise the timeout{entry}.",
    ),
    Cause.ABANDONED: (
        "Callers time out before {at} responds.",
        f"See whether the program hangs, or a firewall drops the packets. {_TOP}",
    ),
    Cause.NO_INSTANCE: ("Callers find no healthy instance.", "Run `raftreg why {name}`."),
    Cause.BREAKER: ("Its circuit breaker is open.", "`raftreg mesh breakers` shows where."),
    Cause.BULKHEAD: (
        "Its bulkhead is full: too many calls are open at a time.",
        "Find out why it is slow, or raise the limits of Bulkhead{entry}.",
    ),
    Cause.RATE_LIMIT: ("They exceed its rate limit.", "Call it less, or raise RateLimit{entry}."),
    Cause.DENIED: ("An intention denies them.", "`raftreg intention list` shows the intentions."),
    Cause.FAULT: ("A fault is injected for a test.", "Remove it from Faults{entry}."),
}
#: Replace those for an outside service, which has no sidecar, and no log that users could read.
_OF_OUTSIDE: Final[Mapping[Cause | None, tuple[str, str]]] = {
    None: ("They get status 5xx or no response.", f"Ask its provider. {_TOP}"),
    Cause.STATUS: ("The outside service responds with status 5xx.", f"Ask its provider. {_TOP}"),
    Cause.CONNECT: (
        "Callers can't connect to {at}: it is down, their hosts can't resolve its name, or a "
        "firewall blocks them.",
        "Try that address from a caller's host. `raftreg why {name}` shows the URL and its check.",
    ),
    Cause.PROTOCOL: (
        "Callers send HTTP to {at}, which responds with something else.",
        "Correct the scheme or port: `raftreg external add {name} URL`.",
    ),
    Cause.RESET: (
        "Connections to {at} are closed without a response.",
        "If it expects TLS, add it again with an https URL. Otherwise ask its provider.",
    ),
}
_OF_OUTSIDE_TLS: Final[Mapping[Cause | None, tuple[str, str]]] = {
    Cause.TLS: (
        "The TLS handshake with {at} fails, so no request is sent: a file is missing on a caller's "
        "host, the certificate is not trusted or has another name, or that port has no TLS.",
        "Check that {trusted} on each caller's host has the CA, and that the certificate is valid "
        "for {sni}. `raftreg external add {name} URL --trust FILE` changes both. "
        "`raftreg proxy` logs the cause as `connection_failed`.",
    ),
    Cause.STALLED: (
        "Callers connect to {at}, but the TLS handshake stalls: that port has no TLS, or the "
        "network drops large packets (MTU).",
        "Try its URL from a caller's host: `raftreg why {name}` shows it.",
    ),
    Cause.RESET: ("Connections to {at} are closed without a response.", "Ask its provider."),
}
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
    fact, remedy = _texts(cause, linked)
    reads = {("service", name) for each in scopes for name in (service, each.caller)}
    reads |= {("node", each.host or each.instance.partition("/")[0]) for each in scopes}
    reads |= {("service", EXTERNAL)} if linked else set()
    at = "an instance"
    if row is not None and "{at}" in fact + remedy:
        address = row.address or state.catalog.nodes[row.node].address
        at = join_host_port(address, row.port) + ("" if linked else f" on {row.node}")
        reads.add(("node", row.node))
    timeout, entry = _setting(cause, state.config, service)
    words = {"name": quote(service), "at": at, "timeout": timeout, "entry": entry}
    if linked is not None:
        words["sni"] = quote(linked.get("SNI", ""))
        words["trusted"] = quote(path) if (path := linked.get("CAFile")) else "the system's store"
    fact, remedy = fact.format_map(words), remedy.format_map(words)
    if experiment is not None:
        fact = f"Chaos experiment {experiment} injects a fault."
        remedy = f"Wait for its end, or run `raftreg chaos stop {quote(experiment)}`."
    if first.breaker_open and cause is not Cause.BREAKER:
        fact += " So its circuit breaker is open."
    if first.is_avoided:
        fact += " Callers have ejected it, and will try it again."
    return Problem(
        "calls_failing",
        f"Most calls {_which(failing)} fail. {fact}",
        remedy,
        warning=_is_minor(first) or bool(experiment and first.scope.instance),
        subject=f"service {service}",
        reads=tuple(sorted(each for each in reads if each[1])),
        effect_of=_EFFECT_OF.get(cause, ""),
    )


def _texts(cause: Cause | None, linked: LinkedService | None) -> tuple[str, str]:
    """Return fact and remedy. `linked` is the entry of an outside service."""
    if linked is None:
        return _TEXTS[cause]
    return {**_TEXTS, **_OF_OUTSIDE, **(_OF_OUTSIDE_TLS if wants_tls(linked) else {})}[cause]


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


def _setting(cause: Cause | None, entries: ConfigTable, service: str) -> tuple[str, str]:
    """Return the words for the timeout of a service, and for the entry behind a cause."""
    group, name = _GROUPS.get(cause), quote(service)
    entry = " in its service-defaults"
    if group in (entries.defaults(service).get("Raftreg") or ()):
        entry = f": see `raftreg config read service-defaults {name}`"
    elif group in (entries.proxy_defaults().get("Raftreg") or ()):
        entry = ": see `raftreg config read proxy-defaults global`"
    if cause is not Cause.TIMEOUT:
        return "", entry
    routes = (entries.of_service("service-router", service) or {}).get("Routes") or ()
    for kind, field, part in (
        *(("service-router", "RequestTimeout", each.get("Destination")) for each in routes),
        ("service-resolver", "RequestTimeout", entries.resolver(service)),
        ("service-defaults", "LocalRequestTimeoutMs", entries.defaults(service)),
    ):
        if value := (part or {}).get(field):
            return f": its {kind} has {field} {value}", f": see `raftreg config read {kind} {name}`"
    limits = stored_settings(entries, service).timeouts
    limit_s = min(filter(None, (limits.request_s, limits.per_try_s)), default=0.0)
    return (f": its timeout is {duration_text(limit_s)}" if limit_s else ""), entry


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
