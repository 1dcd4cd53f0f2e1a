"""`Locality.Zone` of registrations becomes the metadata `zone`."""

import pytest

from raftreg.config.files import decoded_file
from raftreg.errors import InvalidRequest
from raftreg.model import META_PAIRS_MAX
from raftreg.schema.catalog.service_definition import service_definition
from raftreg.server.catalog.json import catalog_registration

A, B = {"Locality": {"Region": "eu", "Zone": "a"}}, {"Locality": {"Zone": "b"}}
FULL = {f"k{number}": "" for number in range(META_PAIRS_MAX)}


@pytest.mark.parametrize(
    ("fields", "meta"),
    [
        (A, {"zone": "a"}),
        (A | {"Meta": {"zone": "b"}}, {"zone": "b"}),
        (A | {"Meta": FULL}, FULL),
        ({"Locality": {"Zone": "a" * 513}}, {}),
    ],
)
def test_a_zone_becomes_metadata_where_it_fits(fields, meta):
    assert service_definition({"Name": "api", **fields}).service.meta == meta


@pytest.mark.parametrize("wrong", ["a", {"Zone": 1}, {"Zoen": "a"}])
def test_a_malformed_locality_is_refused(wrong):
    with pytest.raises(InvalidRequest, match="Locality"):
        service_definition({"Name": "api", "Locality": wrong})


def test_a_block_in_a_file(tmp_path):
    (file := tmp_path / "api.hcl").write_text('name = "api"\nlocality { zone = "a" }')
    assert service_definition(decoded_file(file, toml=False)).service.meta == {"zone": "a"}


@pytest.mark.parametrize(
    ("own", "meta"),
    [
        ({}, {"zone": "a", "version": "1"}),
        (B, {"zone": "b", "version": "1"}),
        ({"Meta": {"team": "x"}}, {"zone": "a", "team": "x"}),
    ],
)
def test_a_sidecar_inherits_zone_and_metadata_separately(own, meta):
    body = {"Name": "api", "Meta": {"version": "1"}, "Connect": {"SidecarService": own}, **A}
    assert service_definition(body).sidecar.service.meta == meta


def test_node_and_instance_in_the_catalog():
    body = {"Node": "n", "Address": "10.0.0.1", "Service": {"Service": "api", **B}, **A}
    found = catalog_registration(body, datacenter="dc1")
    assert (found.node.meta, found.service.meta) == ({"zone": "a"}, {"zone": "b"})
