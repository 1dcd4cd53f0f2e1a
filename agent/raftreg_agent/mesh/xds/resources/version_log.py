"""Log of the calls to services in a rollout, by which `raftreg envoy` compares both versions.

Envoy's own statistics can't tell them apart: a cluster also counts the calls that another version
has taken over, and those of routes without a split. So each leg of the split has a Lua filter,
which notes service, route and version of the call. Only such calls are logged.

Calls to services with `Sticky` are not logged: the log would need the users' cookies.

The same file gets the calls that may have been blocked, as the statistics have only their class,
and the calls from other datacenters, as they have no callers.
"""

from typing import Final

from raftreg.mesh.proxy_config import ProxyConfig
from raftreg.mesh.route import Routed
from raftreg_agent.mesh.xds.resources.messages import FILTERS, Json, typed, with_status

#: Name of the filter, and of its part of the metadata of calls and instances.
NAME: Final = "raftreg.version"
#: In the metadata of instances: they stand in for those of the version that the split has chosen.
STANDS_IN: Final = "stands_in"
_LUA: Final = f"{FILTERS}.http.lua.v3"
_CODE: Final = f"""
function envoy_on_request(handle)
  local context, metadata = handle:filterContext(), handle:streamInfo():dynamicMetadata()
  for _, name in ipairs({{"service", "route", "version"}}) do
    metadata:set("{NAME}", name, context:get(name))
  end
end
"""
_REASON: Final = "%RESP(X-RAFTREG-REASON)%"
_LINE: Final = {
    "service": f"%DYNAMIC_METADATA({NAME}:service)%",
    "route": f"%DYNAMIC_METADATA({NAME}:route)%",
    "version": f"%DYNAMIC_METADATA({NAME}:version)%",
    "stands_in": f"%UPSTREAM_METADATA({NAME}:{STANDS_IN})%",
    "attempts": "%UPSTREAM_REQUEST_ATTEMPT_COUNT%",
    "status": "%RESPONSE_CODE%",
    "answered_us": "%COMMON_DURATION(DS_RX_BEG:US_RX_BEG:us)%",
    "duration_ms": "%DURATION%",
    "reason": _REASON,
}
_REMOTE_LINE: Final = {
    "caller": "%DOWNSTREAM_PEER_URI_SAN%",
    "status": "%RESPONSE_CODE%",
    "flags": "%RESPONSE_FLAGS%",
    "duration_ms": "%DURATION%",
    "reason": _REASON,
}
_CEL_NAME: Final = "envoy.access_loggers.extension_filters.cel"
_CEL: Final = "envoy.extensions.access_loggers.filters.cel.v3.ExpressionFilter"


def version_filter() -> Json:
    """Return the filter. It does nothing on routes without `version_of`."""
    config = typed(f"{_LUA}.Lua", default_source_code={"inline_string": _CODE})
    return {"name": NAME, "disabled": True, "typed_config": config}


def version_of(leg: Routed) -> dict[str, Json]:
    """Return the settings of the filter for a leg; empty if it is not part of a rollout."""
    if leg.version is None:
        return {}
    context = {
        "service": leg.destination.targets[0].service,
        "route": leg.route,
        "version": leg.version.value,
    }
    return {NAME: typed(f"{_LUA}.LuaPerRoute", filter_context=context)}


def version_log(path: str) -> Json:
    """Return the access log, a line of JSON for each call.

    Args:
        path: Path of the file.
    """
    is_noted = {"filter": NAME, "path": [{"key": "version"}], "value": {"present_match": True}}
    chosen = {"metadata_filter": {"matcher": is_noted, "match_if_key_not_found": False}}
    return _log("versions", chosen, path, _LINE)


def blocked_log(path: str, upstream: str) -> Json:
    """Return the access log of the calls to an upstream with the status 403 or 429."""
    chosen = {"or_filter": {"filters": [with_status(403), with_status(429)]}}
    return _log(
        "blocked", chosen, path, {"upstream": upstream.replace("%", "%%"), "reason": _REASON}
    )


def remote_logs(path: str, config: ProxyConfig) -> list[Json]:
    """Return an access log for each datacenter that may call; none without a path."""
    logs = []
    for name, peer in config.peers.items():
        if path and peer.may_call:
            prefix = f"spiffe://{peer.trust_domain}/"
            expression = f"connection.uri_san_peer_certificate.startsWith('{prefix}')"
            chosen = {"name": _CEL_NAME, "typed_config": typed(_CEL, expression=expression)}
            line = {"datacenter": name, **_REMOTE_LINE}
            logs.append(_log("remote", {"extension_filter": chosen}, path, line))
    return logs


def _log(name: str, chosen: Json, path: str, line: Json) -> Json:
    return {
        "name": name,
        "filter": chosen,
        "typed_config": typed(
            "envoy.extensions.access_loggers.file.v3.FileAccessLog",
            path=path,
            log_format={"json_format": line},
        ),
    }
