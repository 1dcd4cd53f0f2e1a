"""Rules for the rows of datacenters."""

import msgspec
import pytest
from msgspec.structs import replace

from raftreg.core.apply import apply
from raftreg.core.datacenters.directory import ALONE, directory_of
from raftreg.core.datacenters.records import (
    DATACENTERS_MAX,
    Datacenter,
    DatacenterAdd,
    DatacenterRefresh,
    Profile,
    Terms,
)
from raftreg.core.mesh.connect_ca import SecretText
from raftreg.core.state import State


def row_of(name):
    profile = Profile(
        name=name,
        setting="dc1",
        addresses=("10.0.0.1:8501",),
        cas="",
        server_name="server.dc1.consul",
        lineage="1",
        trust_domain=f"{name}.consul",
        roots=(),
    )
    own = {"terms": Terms(name="west"), "secret": SecretText("hidden"), "secret_hash": b"h"}
    return Datacenter(id="1", profile=profile, index=10, trusted="", **own)


def add(state, name):
    return apply(state, DatacenterAdd(row=row_of(name), setting="dc1"), 0).result


def test_their_number_is_limited_and_agents_get_no_secret():
    state = State()
    results = [add(state, f"d{number}") for number in range(DATACENTERS_MAX)]
    assert (results.count(True), results[-1].code) == (DATACENTERS_MAX - 1, "conflict")
    assert list(directory_of(state.config).peers) == list(state.datacenters)
    assert "hidden" not in f"{state.config} {state.datacenters}"


@pytest.mark.parametrize(
    ("join", "index", "domain", "is_taken"),
    [
        ("1", 11, "new", True),
        ("1", 9, "new", False),
        ("0", 11, "new", False),
        ("1", 11, "south", False),
    ],
)
def test_only_a_newer_profile_with_a_free_trust_domain_counts(join, index, domain, is_taken):
    state = State()
    add(state, "east"), add(state, "south")
    profile = replace(row_of("east").profile, trust_domain=f"{domain}.consul")
    apply(state, DatacenterRefresh(id=join, profile=profile, index=index, trusted=""), 0)
    assert (state.datacenters["east"].profile == profile) == is_taken


@pytest.mark.parametrize(
    "fields", [{"trust_domain": ".consul"}, {"name": "../x"}, {"addresses": ("unix:///run/x",)}]
)
def test_a_harmful_profile_is_not_decoded(fields):
    data = msgspec.json.encode(replace(row_of("east").profile, **fields))
    with pytest.raises(msgspec.ValidationError):
        msgspec.json.decode(data, type=Profile)


def test_the_case_of_letters_does_not_count():
    """Programs ask for "eu" where Consul's file has "EU", since Consul turns it into lower case."""
    assert ALONE.is_own("eu", "EU")
    assert not ALONE.is_own("us", "EU")
