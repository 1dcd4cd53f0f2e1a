"""Resources for Envoy, which must have the same effect as the configuration of our own sidecar."""

import subprocess
from pathlib import Path
from typing import Any

import msgspec
import pytest
import trustme

from raftreg.core.config.entries.access import Permission
from raftreg.core.config.intentions import Intention
from raftreg.mesh.proxy_config import Health, InboundBody, ProxyConfig, SettingsBody
from raftreg.runtime.steps import at_once
from raftreg_agent.mesh.xds.resources.build import Kind, Resources, resources
from raftreg_agent.mesh.xds.resources.secrets import Certificates
from tests.envoy.configs import at, config, entry
from tests.envoy.environment import ENVOY
from tests.envoy.static import static

SOURCE: dict[str, Any] = {"resource_api_version": "V3", "ads": {}}
NOW = 1.9e9
UNTIL = "2030-03-20T00:00:00Z"

BLOCK: dict[str, Any] = {
    "Timeouts": {"Request": "3s", "PerTry": "1s"},
    "Balance": {"Policy": "peak_ewma", "NearFirst": True, "SlowStart": {"Window": "30s"}},
    "Breaker": {"ErrorRateMax": 0.5, "VolumeMin": 20, "SlowRateMax": 0.5, "SlowCall": "1s"},
    "Outlier": {"Consecutive5xx": 5, "BaseEjection": "30s", "MaxEjected": 0.1},
    "Bulkhead": {"ConcurrentMax": 100, "QueueMax": 20},
    "Retry": {"Conditions": ["gateway-error"], "StatusCodes": [418], "Headers": ["x-again"]},
    "RateLimit": {"Rate": {"PerSecond": 100, "Burst": 200}, "Rates": {"shop": {"PerSecond": 0.5}}},
    "Faults": [
        {"Until": UNTIL, "Percent": 1, "Delay": {"Delay": "1s"}, "Headers": {"x-test": ""}},
        {"Until": UNTIL, "Abort": {"Status": 418}, "Methods": ["GET"], "PathPrefix": "/x"},
        {"Until": UNTIL, "Bandwidth": {"BytesPerSecond": 4096}, "Headers": {"x-slow": "1"}},
        {"Until": UNTIL, "Blackhole": {}, "Sources": ["web"]},
    ],
    "Sticky": [{"Field": "cookie", "Name": "user"}],
}
HTTP: dict[str, Any] = {
    "PathPrefix": "/v 2",
    "Header": [
        {"Name": "x-v", "Exact": "2"},
        {"Name": "x-w", "Present": True, "Invert": True},
        {"Name": "x-z", "Regex": "a.*", "Invert": True},
        {"Name": "x-y", "Contains": "B", "IgnoreCase": True},
    ],
    "QueryParam": [
        {"Name": "q", "Exact": "1"},
        {"Name": "r", "Regex": "1+"},
        {"Name": "s", "Present": True},
    ],
}
PERMISSIONS: tuple[Permission, ...] = (
    {
        "Action": "allow",
        "HTTP": {
            "PathRegex": "/x/.*",
            "Methods": ["GET", "HEAD"],
            "Header": [{"Name": "X-A", "Exact": "b", "Invert": True}],
        },
    },
    {"Action": "deny", "HTTP": {"PathExact": "/y"}},
    {"Action": "allow", "JWT": {"Providers": [{"Name": "x"}]}},
    {"Action": "allow"},
)


def made(given: ProxyConfig, certificates: Certificates | None = None) -> Resources:
    """Return the resources of a configuration."""
    return at_once(resources(given, certificates, SOURCE, NOW))


def inbound(protocol: str = "http", **fields: Any) -> InboundBody:
    """Return the inbound configuration of "web"."""
    return InboundBody(
        service="web",
        protocol=protocol,
        address="127.0.0.1",
        port=21000,
        local_address="127.0.0.1",
        local_port=8000,
        **fields,
    )


@pytest.mark.parametrize("protocol", ["http", "tcp"])
def test_the_rules_of_many_intentions_are_built_in_steps(protocol: str) -> None:
    rules = tuple(Intention(source=f"s{n}", destination="web", action="allow") for n in range(100))
    given = msgspec.structs.replace(everything(), inbound=inbound(protocol, intentions=rules))
    assert len(list(resources(given, None, SOURCE, NOW))) > len(rules)


def everything(**fields: Any) -> ProxyConfig:
    """Return a configuration that uses all features."""
    found = config(
        entry("service-defaults", "api", Protocol="http", Raftreg=BLOCK),
        entry("service-defaults", "db", Protocol="tcp"),
        entry("service-defaults", "rpc", Protocol="grpc"),
        entry(
            "service-router",
            "api",
            Routes=[
                {
                    "Match": {"HTTP": HTTP},
                    "Destination": {
                        "ServiceSubset": "v2",
                        "PrefixRewrite": "/",
                        "RequestHeaders": {"Set": {"x-a": "100%"}, "Remove": ["x-b"]},
                        "ResponseHeaders": {"Add": {"x-c": "1"}},
                        "RetryOn": ["5xx"],
                        "NumRetries": 3,
                    },
                },
                {
                    "Match": {"HTTP": {"PathRegex": "/[0-9]+", "Methods": ["POST"]}},
                    "Destination": {"Service": "spare", "RequestTimeout": "0.5s"},
                },
            ],
        ),
        entry(
            "service-splitter",
            "api",
            Splits=[
                {"Weight": 99.5, "ServiceSubset": "v1"},
                {"Weight": 0.5, "ServiceSubset": "v2", "RequestHeaders": {"Set": {"x-leg": "2"}}},
            ],
        ),
        entry(
            "service-resolver",
            "api",
            Subsets={"v1": {"Filter": "v == 1"}, "v2": {"OnlyPassing": True}},
            Failover={"v1": {"Service": "spare"}},
            LoadBalancer={
                "Policy": "ring_hash",
                "HashPolicies": [{"Field": "header", "FieldValue": "x-user"}, {"SourceIP": True}],
            },
        ),
        upstreams={"api": 20001, "db": 20002, "rpc": 20003, "spare": 0},
        endpoints={
            "v1.api": [at(9001, secure=True, zone="a"), at(9002)],
            "v2.api": [at(9003), at(9004, health=Health.WARNING)],
            "spare": [msgspec.structs.replace(at(9005), address="localhost")],
            "db": [at(9006)],
        },
        inbound=inbound(
            intentions=(
                Intention(source="shop", destination="web", permissions=PERMISSIONS, precedence=9),
                Intention(source="bad.one", destination="web", action="deny", precedence=9),
                Intention(source="*", destination="web", action="allow", precedence=8),
            )
        ),
        zone="a",
        access_log=True,
        **fields,
    )
    settings = {**found.settings, "web": SettingsBody(blocks=(BLOCK,))}
    return msgspec.structs.replace(found, settings=settings)


@pytest.fixture(scope="module")
def certificates() -> Certificates:
    """Return certificates for tests."""
    authority = trustme.CA()
    leaf = authority.issue_cert("web.example")
    chain = b"".join(each.bytes() for each in leaf.cert_chain_pems)
    key = leaf.private_key_pem.bytes()
    roots = authority.cert_pem.bytes()
    return Certificates(chain=chain.decode(), key=key.decode(), roots=roots.decode())


def test_envoy_takes_all_that_it_can_be_told(certificates: Certificates, tmp_path: Path) -> None:
    """Envoy's own validation finds nothing wrong with a configuration that uses everything."""
    check(made(everything(), certificates), tmp_path)


def test_envoy_takes_strangers_and_plain_tcp(certificates: Certificates, tmp_path: Path) -> None:
    """So it does with a service behind it that speaks no HTTP and lets callers in without TLS."""
    intention = Intention(source="shop", destination="web", action="allow", precedence=9)
    let_in = inbound("tcp", plain=True, default_allow=False, intentions=(intention,))
    check(made(config(upstreams={}, inbound=let_in), certificates), tmp_path)


def check(found: Resources, folder: Path) -> None:
    """Let Envoy validate resources."""
    file = folder / "envoy.json"
    file.write_bytes(msgspec.json.encode(static(found)))
    command = [str(ENVOY), "--mode", "validate", "-l", "warn", "--config-path", str(file)]
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    assert run.returncode == 0, (run.stdout + run.stderr)[-2000:]
    assert "deprecated" not in run.stderr


def test_no_text_shows_the_key(certificates: Certificates) -> None:
    """An accidental log line contains no secret."""
    found = made(everything(), certificates)
    assert "PRIVATE KEY" in str(found.by_kind[Kind.SECRET])
    for text in (repr(certificates), str(certificates), repr(found), f"{[found]}"):
        assert "PRIVATE KEY" not in text


@pytest.mark.parametrize(("weights", "sizes"), [((1, 1, 1, 0), [3, 1]), ((1, 0, 0, 0), [2])])
def test_a_zone_with_too_few_instances_is_not_preferred(weights, sizes) -> None:
    near = [at(port, zone="a", weight=weight) for port, weight in enumerate(weights, 1)]
    defaults = entry("service-defaults", "api", Raftreg={"Balance": {"NearFirst": True}})
    given = config(defaults, upstreams={"api": 1}, endpoints={"api": [*near, at(9)]}, zone="a")
    (found,) = made(given).by_kind[Kind.ENDPOINTS].values()
    assert [len(each["lb_endpoints"]) for each in found["endpoints"]] == sizes
