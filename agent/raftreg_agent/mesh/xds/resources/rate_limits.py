"""Rate limits per caller, with Envoy's local rate limit filter (token buckets, as in our sidecar).

https://www.envoyproxy.io/docs/envoy/latest/configuration/http/http_filters/local_rate_limit_filter
"""

from collections.abc import Mapping
from typing import Final

from raftreg.core.changes import fold
from raftreg.core.config.entries.mesh_settings import By, Rate, RateLimitSettings
from raftreg.core.mesh.spiffe import ServiceIdentity
from raftreg.mesh.proxy_config import ProxyConfig
from raftreg.mesh.resilience.rate_limit import named_rates
from raftreg_agent.mesh.xds.resources.messages import FILTERS, Json, span, typed

NAME: Final = "raftreg.rate_limit"
_PEER: Final = "raftreg.peer"
#: Passes the identity in the caller's certificate, in lower case, to the rate limit filter.
SOURCE_HEADER: Final = "x-raftreg-peer"
_LIMIT: Final = f"{FILTERS}.http.local_ratelimit.v3.LocalRateLimit"
_LUA: Final = f"{FILTERS}.http.lua.v3"
_PEER_CODE: Final = f"""
function envoy_on_request(handle)
  local tls = handle:streamInfo():downstreamSslConnection()
  local uris = tls and tls:uriSanPeerCertificate() or {{}}
  handle:headers():replace("{SOURCE_HEADER}", table.concat(uris, ","):lower())
end
"""
_KEY: Final = "source"
#: Limit on the number of buckets: Envoy searches them one after another.
_SOURCES_MAX: Final = 10_000


def rate_limit_filter() -> Json:
    """Return the filter. It does nothing on routes without a limit."""
    config = typed(_LIMIT, stat_prefix="rate_limit")
    return {"name": NAME, "disabled": True, "typed_config": config}


def peer_filter() -> Json:
    """Return the filter that sets `SOURCE_HEADER`. It replaces a value that the caller sends.

    Routes enable it with `with_peer`.
    """
    config = typed(f"{_LUA}.Lua", default_source_code={"inline_string": _PEER_CODE})
    return {"name": _PEER, "disabled": True, "typed_config": config}


def with_peer() -> dict[str, Json]:
    """Return the setting of routes that enables `peer_filter`."""
    return {_PEER: typed(f"{_LUA}.LuaPerRoute", filter_context={})}


def no_rate_limit() -> dict[str, Json]:
    """Return the setting that exempts a route from the limit of its table."""
    bucket = {
        "max_tokens": 1,
        "fill_interval": "1s",
    }  # required, but unused without `filter_enabled`
    return {NAME: typed(_LIMIT, stat_prefix="rate_limit", token_bucket=bucket)}


def rate_limit_of(
    settings: RateLimitSettings, config: ProxyConfig, *, inbound: bool
) -> dict[str, Json]:
    """Return the limit of a service, by the names of the filters.

    Args:
        settings: The limits.
        config: Configuration of the proxy.
        inbound: True if callers are identified by their certificates. Otherwise the only caller is
            the proxy's own service.
    """
    made: Json = {
        "stat_prefix": "rate_limit",
        "token_bucket": _bucket(settings.rate),
        "filter_enabled": _always("enabled"),
        "filter_enforced": _always("enforced"),
        "always_consume_default_token_bucket": False,
        "response_headers_to_add": [
            {"header": {"key": "x-raftreg-reason", "value": "rate-limit"}},
        ],
    }
    rates = named_rates(settings)
    if settings.by is not By.SOURCE or inbound:
        made["rate_limits"] = [{"actions": [_source(settings)]}]
        made["descriptors"] = _descriptors(settings, rates, config)
        made["max_dynamic_descriptors"] = min(settings.sources_max, _SOURCES_MAX)
    elif (own := rates.get(fold(config.service))) is not None:
        made["token_bucket"] = _bucket(own)
    filters = {NAME: typed(_LIMIT, **made)}
    if settings.by is By.SOURCE and inbound:
        filters |= with_peer()
    return filters


def _source(settings: RateLimitSettings) -> Json:
    """Return the part of a request that identifies the caller: its address or a header."""
    if settings.by is By.ADDRESS:
        return {"remote_address": {}}
    header = SOURCE_HEADER if settings.by is By.SOURCE else settings.header
    return {"request_headers": {"header_name": header, "descriptor_key": _KEY}}


def _descriptors(
    settings: RateLimitSettings, rates: Mapping[str, Rate], config: ProxyConfig
) -> list[Json]:
    """Return a bucket for each named caller, and one for each other caller."""
    key = "remote_address" if settings.by is By.ADDRESS else _KEY
    by_service = settings.by is By.SOURCE
    named = [
        {
            "entries": [{"key": key, "value": value}],
            "token_bucket": _bucket(rate),
        }
        for name, rate in rates.items()
        for value in (_uris(name, config) if by_service else [name])
    ]
    return [*named, {"entries": [{"key": key}], "token_bucket": _bucket(settings.rate)}]


def _uris(service: str, config: ProxyConfig) -> list[str]:
    places = [(config.trust_domain, config.datacenter)]
    places += [(peer.trust_domain, peer.setting) for peer in config.callers]
    return [ServiceIdentity(*place, service).uri.lower() for place in places]


def _bucket(rate: Rate) -> Json:
    """Return a token bucket. It is filled by whole tokens, so low rates have a longer interval."""
    tokens = max(round(rate.per_s), 1)
    return {
        "max_tokens": rate.burst,
        "tokens_per_fill": tokens,
        "fill_interval": span(tokens / rate.per_s),
    }


def _always(what: str) -> Json:
    return {
        "runtime_key": f"raftreg.rate_limit.{what}",
        "default_value": {"numerator": 100, "denominator": "HUNDRED"},
    }
