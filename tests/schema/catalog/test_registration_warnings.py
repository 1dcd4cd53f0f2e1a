"""Warnings about accepted registrations."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.errors import InvalidRequest
from raftreg.schema.catalog.checks import CheckBody
from raftreg.schema.catalog.registration_warnings import service_warnings
from raftreg.schema.catalog.service_definition import ServiceBody, service_definition


@pytest.mark.parametrize(
    ("fields", "warning"),
    [
        ({"SocketPath": "/run/web.sock"}, "SocketPath has no effect"),
        ({"Locality": {"Region": "eu"}}, "Locality has no effect"),
        ({"Partition": "eng"}, "Partition has no effect, there is only the default one"),
        ({"Ports": [{"Port": 1}, {"Port": 2}]}, "of Ports, only the default one is used"),
        ({"Check": {"HTTP": "web:80/", "Interval": "1s"}}, "did you mean http://web:80/ ?"),
        ({"Check": {"HTTP": "ftp://web/", "Interval": "1s"}}, "not ftp://"),
        ({"Checks": [{"TCP": "web:80", "Interval": 10}]}, 'means nanoseconds; write "10s"'),
        ({"Check": {"HTTP": "http://w/", "TCP": "w:80", "Interval": "1s"}}, "(http, tcp); only"),
    ],
)
def test_a_warning_names_the_probable_mistake(fields: dict[str, Any], warning: str) -> None:
    """The registration itself is accepted, as in Consul."""
    body = {"Name": "web", **fields}
    service_definition(body)
    (found,) = service_warnings(body)
    assert found.startswith('service "web": ')
    assert warning in found


def test_a_correct_registration_has_no_warning() -> None:
    """Durations in nanoseconds cause no warning either."""
    check = {"HTTP": "https://web/", "Interval": 10_000_000_000, "Timeout": "1s"}
    body = {"Name": "web", "Port": 80, "Check": check, "Namespace": "default", "Partition": ""}
    assert service_warnings(body) == []


_values = st.recursive(
    st.none() | st.booleans() | st.integers(-1, 99) | st.text(max_size=3) | st.just("10s"),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.text(max_size=3), inner),
    max_leaves=4,
)
_checks = st.dictionaries(st.sampled_from(sorted(CheckBody.__annotations__)), _values, max_size=3)
_services = st.dictionaries(
    st.sampled_from([*ServiceBody.__annotations__, "Ports", "Locality", "Namespace", "SocketPath"]),
    _values,
    max_size=4,
)


@given(_services, _checks)
def test_warnings_raise_no_error(service: dict[str, Any], check: dict[str, Any]) -> None:
    """Any registration that is accepted gives a list of warnings."""
    body = {**service, "Name": "web", "Check": {"TTL": "10s", **check}}
    try:
        service_definition(body)
    except InvalidRequest:
        return
    assert isinstance(service_warnings(body), list)
