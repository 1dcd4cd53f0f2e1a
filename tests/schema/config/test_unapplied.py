"""Fields without effect: those that protect something are refused, the others cause a warning."""

from collections.abc import Iterator
from typing import Any, get_args, get_origin, get_type_hints, is_typeddict

import pytest

from raftreg.core.config.entries import KINDS
from raftreg.errors import InvalidRequest
from raftreg.schema.catalog.proxies import Proxy
from raftreg.schema.catalog.service_definition import service_definition
from raftreg.schema.config.body import config_entry
from raftreg.schema.config.unapplied import PROXY, TABLE, named, restrictions, warnings

TYPES = {**KINDS, PROXY: Proxy}
#: The fields outside of `TABLE`, by their type: applied, always refused, or mere descriptions.
APPLIED = {
    "*": "Kind Name Namespace Partition Meta Raftreg",
    "AccessLogs": "Enabled Type Path",
    "ClaimVerification": "Path Value",
    "ExposePath": "ListenerPort Path LocalPathPort ParsedFromCheck",
    "Failover": "Service ServiceSubset Datacenters SamenessGroup",
    "FailoverTarget": "Service ServiceSubset Datacenter Peer",
    "HTTPPermission": "PathExact PathPrefix PathRegex Methods",
    "HashPolicy": "Field FieldValue SourceIP Terminal",
    "HeaderMatch": "Name Present Exact Prefix Suffix Contains Regex Invert IgnoreCase",
    "HeaderModifiers": "Add Set Remove",
    "IngressListener": "Port",
    "IngressService": "Hosts Meta",
    "JWTRequirementProvider": "Name",
    "LeastRequestConfig": "ChoiceCount",
    "LinkedService": "SNI KeyFile DisableAutoHostRewrite",
    "LoadBalancer": "Policy",
    "MeshSanitizedHeader": "SanitizeXForwardedClientCert",
    "PassiveHealthCheck": "Interval MaxFailures EnforcingConsecutive5xx MaxEjectionPercent "
    "BaseEjectionTime",
    "Permission": "Action",
    "PrioritizeByLocality": "Mode",
    "Proxy": "DestinationServiceName DestinationServiceID LocalServiceAddress LocalServicePort "
    "LocalServiceSocketPath MutualTLSMode",
    "ProxyDefaults": "MutualTLSMode",
    "QueryMatch": "Name Present Exact Regex",
    "Redirect": "Service ServiceSubset Datacenter Peer SamenessGroup",
    "RingHashConfig": "MinimumRingSize MaximumRingSize",
    "RouteDestination": "Service ServiceSubset PrefixRewrite RequestTimeout IdleTimeout NumRetries "
    "RetryOnConnectFailure RetryOn RetryOnStatusCodes",
    "RouteHTTPMatch": "PathExact PathPrefix PathRegex CaseInsensitive Methods",
    "ServiceDefaults": "MutualTLSMode MaxInboundConnections LocalConnectTimeoutMs "
    "LocalRequestTimeoutMs",
    "ServiceResolver": "DefaultSubset ConnectTimeout RequestTimeout",
    "SourceIntention": "Name Peer SamenessGroup Action Precedence Type Description LegacyID "
    "LegacyMeta LegacyCreateTime LegacyUpdateTime",
    "Split": "Weight Service ServiceSubset",
    "Subset": "Filter OnlyPassing",
    "Upstream": "DestinationPeer DestinationName Datacenter LocalBindAddress LocalBindPort "
    "IngressHosts CentrallyConfigured",
    "UpstreamConfig": "Name Protocol ConnectTimeoutMs",
    "UpstreamLimits": "MaxConnections MaxPendingRequests MaxConcurrentRequests",
}
EXT_AUTHZ = [{"Name": "builtin/ext-authz", "Required": True}]


def site(**service: Any) -> dict[str, Any]:
    return {"Listeners": [{"Port": 80, "Protocol": "http", "Services": [{"Name": "a", **service}]}]}


#: A body for each protecting row, in the order of the table.
PROTECTING = [
    ("service-defaults", {"EnvoyExtensions": EXT_AUTHZ}),
    ("proxy-defaults", {"Config": {"envoy_public_listener_json": "{}"}}),
    (PROXY, {"Upstreams": [{"Config": {"envoy_cluster_json": "{}"}}]}),
    ("service-defaults", {"UpstreamConfig": {"Defaults": {"EnvoyClusterJSON": "{}"}}}),
    ("proxy-defaults", {"Config": {"bind_address": "10.0.0.1"}}),
    ("service-defaults", {"RateLimits": {"InstanceLevel": {"RequestsPerSecond": 5}}}),
    ("service-defaults", {"ExternalSNI": "api.example"}),
    ("service-defaults", {"MaxRequestHeadersKB": 8}),
    ("service-intentions", {"Sources": [{"Name": "a", "Action": "allow", "Namespace": "ops"}]}),
    ("service-intentions", {"Name": "*", "JWT": {"Providers": [{"Name": "okta"}]}}),
    ("mesh", {"TransparentProxy": {"MeshDestinationsOnly": True}}),
    ("mesh", {"TLS": {"Outgoing": {"TLSMinVersion": "TLSv1_3"}}}),
    ("mesh", {"TLS": {"Incoming": {"CipherSuites": ["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]}}}),
    ("mesh", {"HTTP": {"Incoming": {"RequestNormalization": {"MergeSlashes": True}}}}),
    ("ingress-gateway", site(RequestHeaders={"Remove": ["x-user"]})),
    ("ingress-gateway", {"Defaults": {"MaxConnections": 5}}),
    ("ingress-gateway", site(Namespace="ops")),
    ("terminating-gateway", {"Services": [{"Name": "a"}, {"Name": "*", "CAFile": "/ca.pem"}]}),
    ("control-plane-request-limit", {"Mode": "enforcing", "ReadRate": 5}),
]


def leaves(hint: Any, path: str = "") -> Iterator[tuple[str, str, str]]:
    """Yield type, name and path of each field without fields."""
    if is_typeddict(hint):
        for name, inner in get_type_hints(hint).items():
            below = [] if name == "Raftreg" else list(leaves(inner, f"{path}{name}."))
            is_common = not path or name == "Raftreg"
            owner = "*" if is_common and name in APPLIED["*"].split() else hint.__name__
            yield from below or [(owner, name, path + name)]
    elif get_origin(hint) is dict:
        yield from leaves(get_args(hint)[1], f"{path}*.")
    else:
        for each in get_args(hint):
            yield from leaves(each, path)


def overlaps(path: str, other: str) -> bool:
    return f"{path}.".startswith(f"{other}.") or f"{other}.".startswith(f"{path}.")


@pytest.mark.parametrize("kind", TYPES)
def test_each_field_is_applied_or_in_the_table(kind):
    rows = [row for row in TABLE if kind in row.kinds]
    if any(row.paths == "Kind" for row in rows) and kind != "ingress-gateway":
        return  # the whole kind is without effect
    paths = [path for row in rows for path in row.paths.split() if path != "Services"]
    unknown = [
        path
        for owner, name, path in leaves(TYPES[kind])
        if name not in APPLIED.get(owner, "").split() and not any(overlaps(path, p) for p in paths)
    ]
    assert unknown == []


def test_each_path_of_the_table_exists():
    for row in TABLE:
        known = [path for kind in row.kinds for _, _, path in leaves(TYPES[kind])]
        for path in row.paths.split():
            assert any(overlaps(path, each) for each in known), path


def test_each_protecting_row_is_refused_in_a_new_write_and_still_read():
    rows = [row for row in TABLE if row.protects]
    for row, (kind, body) in zip(rows, PROTECTING, strict=True):
        if kind == PROXY:
            assert row.note in restrictions(kind, body)[0]
            continue
        with pytest.raises(InvalidRequest, match="has no effect in raftreg") as raised:
            config_entry({"Kind": kind, "Name": "web", **body})
        assert row.note in raised.value.message
        assert config_entry({"Kind": kind, "Name": "web", **body}, is_new=False)


@pytest.mark.parametrize("extension", [*EXT_AUTHZ, {"Name": "builtin/ext-authz"}])
def test_a_sidecar_with_an_extension_is_refused(extension):
    proxy = {"DestinationServiceName": "web", "EnvoyExtensions": [extension]}
    for body in (
        {"Connect": {"SidecarService": {"Proxy": proxy}}},
        {"Kind": "connect-proxy", "Proxy": proxy},
    ):
        with pytest.raises(InvalidRequest, match=r"Proxy\.EnvoyExtensions has no effect"):
            service_definition({"Name": "web", "Port": 80, **body})


@pytest.mark.parametrize(
    ("kind", "body", "text"),
    [
        ("api-gateway", {}, "this entry has no effect"),
        ("ingress-gateway", site(), "raftreg edge run"),
        ("ingress-gateway", {**site(), "TLS": {"Enabled": True}}, "stays closed"),
        ("ingress-gateway", site(Name="*"), "name each service"),
        ("terminating-gateway", {"Services": [{"Name": "a"}]}, "only 'external' lists"),
        ("terminating-gateway", {"Services": [{"Name": "a", "CAFile": "/c"}]}, "gets no calls"),
        ("mesh", {"TLS": {"Incoming": {"TLSMinVersion": "TLSv1_2"}}}, "TLSMinVersion"),
        ("proxy-defaults", {"Config": {"bind_address": "::"}}, "Config.bind_address"),
        ("service-defaults", {"MaxRequestHeadersKB": 96}, "MaxRequestHeadersKB"),
        ("service-defaults", {"EnvoyExtensions": [{"Name": "builtin/otel-access-logging"}]}, "Env"),
    ],
)
def test_a_harmless_field_causes_a_warning(kind, body, text):
    entry = config_entry({"Kind": kind, "Name": "web", **body})
    assert any(text in each for each in warnings(kind, named(entry)))


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        ("ingress-gateway", {**site(), "Meta": {"raftreg-edge": "true"}}),
        ("terminating-gateway", {"Services": [{"Name": "a", "CAFile": "/c", "SNI": "a"}]}),
        ("service-defaults", {"MeshGateway": {}, "RateLimits": {"InstanceLevel": {"Routes": []}}}),
    ],
)
def test_applied_and_empty_fields_cause_none(kind, body):
    assert warnings(kind, named(config_entry({"Kind": kind, "Name": "web", **body}))) == []
