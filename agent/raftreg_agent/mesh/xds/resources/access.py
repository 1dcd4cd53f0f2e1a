"""Authorization of callers: intentions as ordered rules of Envoy's RBAC filter.

Decisions have the same order as in `raftreg.mesh.intention`. Callers are identified by the SPIFFE
id in their certificate. No intention allows a caller without one. Plaintext connections have rules
of their own, since Envoy denies a call if a rule asks for its missing certificate. If there are
permissions, two filters have the same rules: one checks the path as it was sent, the other the path
as a lenient backend reads it. A call has to pass both.
https://www.envoyproxy.io/docs/envoy/latest/configuration/http/http_filters/rbac_filter
"""

import itertools
import re
from collections.abc import Iterable, Sequence
from pkgutil import get_data
from typing import Final
from urllib.parse import quote

from raftreg.core.changes import fold
from raftreg.core.config.entries.access import HTTPPermission, Permission
from raftreg.core.config.entries.common import HeaderMatch
from raftreg.core.config.intentions import WILDCARD, Intention, rank
from raftreg.mesh.intention import SOURCE_DATACENTER_HEADER, SOURCE_HEADER, CallerRules
from raftreg.mesh.proxy_config import InboundBody, ProxyConfig, caller_datacenters
from raftreg.runtime.steps import Steps
from raftreg_agent.mesh.xds.resources.matching import one_of, path_matcher, value_matcher
from raftreg_agent.mesh.xds.resources.messages import FILTERS, SPIFFE, Json, typed

NAME: Final = "raftreg.intentions"
_READ: Final = "raftreg.intentions.read"
_PLAIN: Final = "raftreg.intentions.plain"
_PATHS: Final = "raftreg.paths"
#: Headers to which `paths.lua` writes both forms of the path.
PATH_HEADER: Final = "x-raftreg-path"
READ_HEADER: Final = "x-raftreg-path-read"
_CODE: Final = (get_data(__name__, "paths.lua") or b"").decode()
_LUA: Final = f"{FILTERS}.http.lua.v3"
_HTTP: Final = f"{FILTERS}.http.rbac.v3"
_INPUTS: Final = "envoy.extensions.matching.common_inputs.ssl.v3.UriSanInput"
_HEADER: Final = "envoy.type.matcher.v3.HttpRequestHeaderMatchInput"
_ACTION: Final = "envoy.config.rbac.v3.Action"
#: Headers by which a caller could claim an identity, also with `_` for `-`, as WSGI reads them.
CLAIMS: Final = tuple(
    "".join(chars)
    for name in (SOURCE_HEADER, SOURCE_DATACENTER_HEADER)
    for chars in itertools.product(*("-_" if char == "-" else char for char in name))
)
#: Adds the name of the matching rule of `_datacenters`; nothing if no rule matches.
DATACENTER_HEADER: Final[Json] = {
    "header": {
        "key": SOURCE_DATACENTER_HEADER,
        "value": "%DYNAMIC_METADATA(envoy.filters.http.rbac:shadow_effective_policy_id)%",
    }
}


def intentions_filters(*, inbound: bool) -> list[Json]:
    """Return the filters of an HTTP listener, in the order in which they run.

    Their rules come with the routes (`intentions_of`), since Envoy closes connections when a
    listener changes. The routes also enable the two disabled filters, which only permissions need.
    An outbound listener needs all three only for `Target.rules`.
    """
    config = typed(f"{_LUA}.Lua", default_source_code={"inline_string": _CODE})
    rules = typed(f"{_HTTP}.RBAC")
    return [
        {"name": _PATHS, "disabled": True, "typed_config": config},
        {"name": NAME, "typed_config": rules, **({} if inbound else {"disabled": True})},
        {"name": _READ, "disabled": True, "typed_config": rules},
    ]


def plaintext_filter() -> Json:
    """Return the filter for HTTP calls without TLS. It denies all until the routes have rules."""
    denies = typed(f"{_HTTP}.RBAC", matcher=_tree((), _action(allow=False, name="no rules yet")))
    return {"name": _PLAIN, "typed_config": denies}


def intentions_of(inbound: InboundBody, config: ProxyConfig) -> Steps[dict[str, Json]]:
    """Return the rules of an HTTP service, by the names of the filters."""

    def rules(path: str) -> Steps[Json]:
        # Also without a grant: routes and the listener with its roots change at different times.
        matcher = _only_granted(config, (yield from _rules(inbound, config, path)))
        return typed(
            f"{_HTTP}.RBACPerRoute",
            rbac={"matcher": matcher, "shadow_matcher": _datacenters(config)},
        )

    plain = typed(f"{_HTTP}.RBACPerRoute", rbac={"matcher": _tree((), _unknown(inbound))})
    if not any(each.permissions for each in inbound.intentions):
        return {NAME: (yield from rules("")), _PLAIN: plain}
    on = typed(f"{_LUA}.LuaPerRoute", filter_context={})
    sent, read = (yield from rules(PATH_HEADER)), (yield from rules(READ_HEADER))
    return {_PATHS: on, NAME: sent, _READ: read, _PLAIN: plain}


def caller_intentions_of(own: CallerRules) -> dict[str, Json]:
    """Return the rules that the proxy applies to the calls of its own service, by filter."""
    covering = sorted((each for each in own.intentions if not each.peer), key=rank)

    def rules(path: str) -> Json:
        ruling = _rulings(covering, _action(allow=True, name="default policy"), path)
        return typed(
            f"{_HTTP}.RBACPerRoute",
            rbac={"matcher": _tree((), _no_token() if own.needs_token else ruling)},
        )

    if not any(each.permissions for each in covering):
        return {NAME: rules("")}
    on = typed(f"{_LUA}.LuaPerRoute", filter_context={})
    return {_PATHS: on, NAME: rules(PATH_HEADER), _READ: rules(READ_HEADER)}


def connection_filter(inbound: InboundBody, config: ProxyConfig) -> Steps[Json]:
    """Return the filter of a TCP listener, which decides about connections with TLS."""
    rules = yield from _rules(inbound, config, "")
    return _network_filter(_only_granted(config, rules) if config.callers else rules)


def plaintext_connection_filter(inbound: InboundBody) -> Json:
    """Return the filter of a TCP listener for connections without TLS."""
    return _network_filter(_tree((), _unknown(inbound)))


def _network_filter(rules: Json) -> Json:
    message = typed(f"{FILTERS}.network.rbac.v3.RBAC", stat_prefix="intentions", matcher=rules)
    return {"name": NAME, "typed_config": message}


def _datacenters(config: ProxyConfig) -> Json:
    """Build rules that are named after the caller's datacenter. They only set metadata."""
    rows = [
        {"predicate": _caller(WILDCARD, [domain]), "on_match": _action(allow=True, name=name)}
        for domain, name in _domains(config).items()
    ]
    return {"matcher_list": {"matchers": rows}}


def _domains(config: ProxyConfig) -> dict[str, str]:
    return caller_datacenters(config.trust_domain, config.peers)


def _only_granted(config: ProxyConfig, rules: Json) -> Json:
    """Deny identities of datacenters without a grant, and malformed ones, before other rules."""
    if not config.trust_domain:  # not known yet, so the rule would deny all local callers
        return rules
    identified = _single(typed(_INPUTS), "peer", {"contains": SPIFFE})
    row = {
        "predicate": _all([identified, _not(_caller(WILDCARD, _domains(config)))]),
        "on_match": _action(allow=False, name="the datacenter has no grant"),
    }
    return _tree([row, *rules.get("matcher_list", {}).get("matchers", ())], rules["on_no_match"])


def _rules(inbound: InboundBody, config: ProxyConfig, path: str) -> Steps[Json]:
    """Build a tree of rules that decides about every caller, a source in each step.

    Args:
        inbound: Inbound configuration of the service.
        config: Configuration of the proxy.
        path: Header with the path; "" if there is none to check.
    """
    if inbound.needs_token:
        return _tree((), _unknown(inbound))
    default = _default(inbound)
    by_source: dict[str, list[Intention]] = {}
    for each in inbound.intentions:
        by_source.setdefault(fold(each.source), []).append(each)
    shared = by_source.get(WILDCARD, [])
    rows, domains = [], _domains(config)
    for source in sorted(by_source, key=lambda name: name == WILDCARD):
        covering = sorted(by_source[source] + ([] if source == WILDCARD else shared), key=rank)
        for peer, group in _by_peer(domains, covering).items():
            ruling = _rulings([it for it in covering if it.peer in ("", peer)], default, path)
            rows.append({"predicate": _caller(source, group), "on_match": ruling})
        yield
    return _tree(rows, _unknown(inbound))


def _unknown(inbound: InboundBody) -> Json:
    """Return the decision about a caller that no intention names, or that has no identity."""
    if inbound.needs_token:
        return _no_token()
    if any(each.source == WILDCARD for each in inbound.intentions):  # it names all identities
        return _action(allow=False, name="the source has no identity")
    return _default(inbound)


def _no_token() -> Json:
    return _action(allow=False, name="tokens are not supported")


def _default(inbound: InboundBody) -> Json:
    return _action(allow=inbound.default_allow, name="default policy")


def _by_peer(domains: dict[str, str], intentions: Iterable[Intention]) -> dict[str, list[str]]:
    """Group trust domains by their datacenter; by "" if none of the intentions names it."""
    named = {each.peer for each in intentions}
    found: dict[str, list[str]] = {}
    for domain, datacenter in domains.items():
        found.setdefault(datacenter if datacenter in named else "", []).append(domain)
    return found


def _tree(rows: Sequence[Json], otherwise: Json) -> Json:
    if not rows:
        return {"on_no_match": otherwise}
    return {"matcher_list": {"matchers": list(rows)}, "on_no_match": otherwise}


def _rulings(intentions: Sequence[Intention], default: Json, path: str) -> Json:
    """Return the decision of intentions, highest precedence first; the default if none decides."""
    if not intentions:
        return default
    intention = intentions[0]
    name = f"{intention.caller} to {intention.destination}"
    if not intention.permissions:
        return _action(allow=intention.action == "allow", name=name)
    if not path:
        return _action(allow=False, name="permissions need HTTP")
    rows = [
        {
            "predicate": _request(each.get("HTTP", {}), path),
            "on_match": _action(allow=_allows(each), name=f"{name} [{at}]"),
        }
        for at, each in enumerate(intention.permissions)
    ]
    return {"matcher": _tree(rows, _rulings(intentions[1:], default, path))}


def _allows(permission: Permission) -> bool:
    """Return whether a permission allows calls.

    One that requires a token does not, as tokens are not supported.
    """
    return permission.get("Action") == "allow" and not permission.get("JWT")


def _action(*, allow: bool, name: str) -> Json:
    action = typed(_ACTION, name=name, action="ALLOW" if allow else "DENY")
    return {"action": {"name": "action", "typed_config": action}}


# -- predicates ------------------------------------------------------------------------------------


def _caller(source: str, domains: Iterable[str]) -> Json:
    """Match a service in any letter case, of one of these trust domains."""
    service = "[^/]+" if source == WILDCARD else f"(?i:{re.escape(quote(source, safe=''))})"
    path = f"(/ap/default)?/ns/default/dc/[^/]+/svc/{service}"
    uris = ({"safe_regex": {"regex": SPIFFE + re.escape(domain) + path}} for domain in domains)
    found = [_single(typed(_INPUTS), "peer", uri) for uri in uris]
    return found[0] if len(found) == 1 else {"or_matcher": {"predicate": found}}


def _request(http: HTTPPermission, path: str) -> Json:
    conditions = []
    if methods := http.get("Methods"):
        conditions.append(_header_is(":method", one_of(methods)))
    if (wanted := path_matcher(http)) is not None:
        conditions.append(_header_is(path, wanted))
    conditions += [_header(each) for each in http.get("Header", ())]
    return _all(conditions or [_header_is(":method", {"safe_regex": {"regex": ".*"}})])


def _header(match: HeaderMatch) -> Json:
    """Match a header. A missing header never matches a condition on its value, inverted or not."""
    name = match.get("Name", "").lower()
    present = _header_is(name, {"safe_regex": {"regex": "(?s).*"}})
    invert = bool(match.get("Invert"))
    if match.get("Present"):
        return _not(present) if invert else present
    found = _header_is(name, value_matcher(match))
    return _all([present, _not(found)]) if invert else found


def _header_is(name: str, value: Json) -> Json:
    return _single(typed(_HEADER, header_name=name), "header", value)


def _single(wanted: Json, name: str, value: Json) -> Json:
    if "safe_regex" in value:  # this message requires the name of the regex engine
        value = {"safe_regex": {**value["safe_regex"], "google_re2": {}}}
    return {
        "single_predicate": {
            "input": {"name": name, "typed_config": wanted},
            "value_match": value,
        }
    }


def _all(conditions: Sequence[Json]) -> Json:
    if len(conditions) == 1:
        return conditions[0]
    return {"and_matcher": {"predicate": list(conditions)}}


def _not(condition: Json) -> Json:
    return {"not_matcher": condition}
