"""Bodies of configuration entries: any input is read or refused."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.core.config.entries import KINDS
from raftreg.core.config.entry_rules import entry_refusal
from raftreg.errors import InvalidRequest, RaftregError
from raftreg.schema import json
from raftreg.schema.config.body import config_entry
from raftreg.server.config.json import config_entry_json

names = st.sampled_from(
    [
        *("Name", "name", "Meta", "Routes", "routes", "Match", "HTTP", "Destination", "Splits"),
        *("Weight", "Subsets", "v1", "Filter", "Failover", "Targets", "Redirect", "Service"),
        *("ConnectTimeout", "connect_timeout", "Sources", "Action", "Permissions", "Listeners"),
        *("Port", "Services", "Config", "Namespace", "PathRegex", "Methods", "LoadBalancer"),
    ]
)
leaves = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-(2**63), 2**64 - 1),
    st.floats(allow_nan=False, allow_infinity=False),
    st.sampled_from(["", "10s", "1m", "web", "*", "default", "allow", "GET", "a == b", "("]),
    st.text(max_size=4),
)
values = st.recursive(
    leaves,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(names, inner, max_size=4),
    max_leaves=12,
)


@given(st.sampled_from(list(KINDS)), st.dictionaries(names, values, max_size=5))
def test_a_body_is_read_or_refused(kind: str, body: dict[str, Any]) -> None:
    """Any body gives an entry or a RaftregError, or the rules refuse the entry with a text."""
    try:
        entry = config_entry({"Kind": kind, "Name": "web", **body})
    except RaftregError:
        return
    assert entry_refusal(entry) != ""
    # What came out can be shown, sent back, and means the same.
    shown = json.loads(json.dumps(config_entry_json(entry)))
    if kind != "inline-certificate":
        again = config_entry(shown)
        assert config_entry_json(again) == config_entry_json(entry)


@pytest.mark.parametrize(
    ("body", "told"),
    [
        ({"Kind": "service-default"}, 'did you mean "service-defaults"?'),
        ({"Kind": "pods"}, "known kinds: service-defaults, proxy-defaults"),
        ({"Protocl": "http"}, 'unknown field "Protocl"; did you mean "Protocol"?'),
        ({"Protocol": "htpp"}, 'Protocol: "htpp" is none of tcp, udp, http, http2, grpc'),
        ({"Raftreg": {"Timeouts": {"Request": 3}}}, "Request: 3 counts nanoseconds"),
        ({"Raftreg": {"Retry": {"Conditions": ["5x"]}}}, "Conditions[0] must be one of 5xx, "),
        ({"Kind": "proxy-defaults", "Config": {"protocol": "web"}}, 'Config.protocol: "web"'),
    ],
)
def test_errors_suggest_a_correction(body: dict[str, Any], told: str) -> None:
    """They name similar fields, the allowed words, and missing units."""
    with pytest.raises(InvalidRequest) as refused:
        config_entry({"Kind": "service-defaults", "Name": "web", **body})
    assert told in refused.value.message


def test_protocols_are_read_in_any_case() -> None:
    """Protocols are stored in lower case, as in Consul."""
    entry = config_entry({"Kind": "service-defaults", "Name": "web", "Protocol": "HTTP"})
    assert entry.body["Protocol"] == "http"


def test_a_split_keeps_its_empty_header_changes():
    """Terraform's provider reads both objects without a test for nil."""
    splits = [{"Weight": 100, "RequestHeaders": {}, "ResponseHeaders": {}}]
    entry = config_entry({"Kind": "service-splitter", "Name": "api", "Splits": splits})
    assert config_entry_json(entry)["Splits"] == splits
