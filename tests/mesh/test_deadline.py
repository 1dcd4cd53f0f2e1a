"""Deadlines: reading them, and passing them on."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.core.config.entries.mesh_settings import TimeoutSettings
from raftreg.core.config.entries.settings import MeshConfigError
from raftreg.mesh.deadline import (
    ENVOY_EXPECTED,
    GRPC_TIMEOUT,
    RAFTREG_DEADLINE,
    BadDeadline,
    caller_limit_s,
    deadline_headers,
    deadline_s,
    grpc_timeout,
)
from raftreg.mesh.types import Call


@pytest.mark.parametrize(
    ("headers", "expected_s"),
    [
        ({}, math.inf),
        ({RAFTREG_DEADLINE: "1500"}, 1.5),
        ({RAFTREG_DEADLINE: "0"}, 0.0),
        ({ENVOY_EXPECTED: "250"}, 0.25),
        ({ENVOY_EXPECTED: "0"}, math.inf),
        ({GRPC_TIMEOUT: "2H"}, 7200.0),
        ({GRPC_TIMEOUT: "3M"}, 180.0),
        ({GRPC_TIMEOUT: "4S"}, 4.0),
        ({GRPC_TIMEOUT: "5m"}, 0.005),
        ({GRPC_TIMEOUT: "6u"}, 6e-6),
        ({GRPC_TIMEOUT: "99999999n"}, 0.099999999),
        ({RAFTREG_DEADLINE: "900", GRPC_TIMEOUT: "1S", ENVOY_EXPECTED: "800"}, 0.8),
    ],
)
def test_the_shortest_header_counts(headers: dict[str, str], expected_s: float) -> None:
    """Each header is read in its own form, and the one that gives least wins."""
    assert caller_limit_s(headers) == pytest.approx(expected_s)


@pytest.mark.parametrize("name", [RAFTREG_DEADLINE, GRPC_TIMEOUT, ENVOY_EXPECTED])
@pytest.mark.parametrize(
    "text",
    [
        "",
        " 5",
        "-5",
        "+5",
        "1.5",
        "5 S",
        "S",
        "123456789S",
        "5s",
        "\u0665",
        "\u0665S",
        "1_0m",
        "9" * 99,
    ],
)
def test_garbage_is_refused_naming_the_header(name: str, text: str) -> None:
    """What is no time in the header's own form is a clear error, and is not echoed at length."""
    with pytest.raises(BadDeadline, match=name) as raised:
        caller_limit_s({name: text})
    assert len(raised.value.message) < 200


@given(name=st.sampled_from([RAFTREG_DEADLINE, GRPC_TIMEOUT, ENVOY_EXPECTED]), text=st.text())
def test_any_text_is_read_or_refused(name: str, text: str) -> None:
    """No text does anything else than give a time or be refused."""
    try:
        given_s = caller_limit_s({name: text})
    except BadDeadline:
        return
    assert given_s >= 0.0


def test_a_caller_shortens_but_never_lengthens() -> None:
    """The route's limit holds; the caller's counts where it is shorter and is heeded."""
    settings = TimeoutSettings(request_s=2.0)
    assert deadline_s(Call(headers={RAFTREG_DEADLINE: "500"}), settings, 10.0) == 10.5
    assert deadline_s(Call(headers={RAFTREG_DEADLINE: "5000"}), settings, 10.0) == 12.0
    deaf = TimeoutSettings(request_s=2.0, heed_caller=False)
    assert deadline_s(Call(headers={RAFTREG_DEADLINE: "bad"}), deaf, 10.0) == 12.0
    assert deadline_s(Call(), TimeoutSettings(request_s=0.0), 10.0) == math.inf


def test_grpc_is_told_in_its_own_way_and_others_are_not() -> None:
    """Only a gRPC call carries grpc-timeout; without a limit nothing is told."""
    settings = TimeoutSettings(hop_s=0.5)
    plain = deadline_headers(Call(), 2.0, settings)
    assert plain == {RAFTREG_DEADLINE: "1500", ENVOY_EXPECTED: "1500"}
    grpc = Call(headers={"content-type": "application/grpc+proto"})
    assert deadline_headers(grpc, 2.0, settings)[GRPC_TIMEOUT] == "1500000u"
    assert GRPC_TIMEOUT in deadline_headers(Call(headers={GRPC_TIMEOUT: "9S"}), 2.0, settings)
    assert deadline_headers(Call(), 0.4, settings) == {RAFTREG_DEADLINE: "0"}
    assert deadline_headers(grpc, math.inf, settings) == {}


@given(left_s=st.floats(0, 1e9))
def test_no_hop_gets_more_time_than_there_is(left_s: float) -> None:
    """What is passed on, read again, is never more, and less by the rounding alone."""
    grpc = Call(headers={"content-type": "application/grpc"})
    again_s = caller_limit_s(deadline_headers(grpc, left_s, TimeoutSettings()))
    assert again_s <= left_s * (1 + 1e-12)
    assert caller_limit_s({GRPC_TIMEOUT: grpc_timeout(left_s)}) >= left_s * (1 - 1e-4) - 1e-9
    assert again_s >= left_s * (1 - 1e-4) - 0.001


def test_bad_settings_are_refused_by_field() -> None:
    """What is out of bounds is refused naming the field."""
    with pytest.raises(MeshConfigError, match="per_try_s"):
        TimeoutSettings(per_try_s=-1.0)
