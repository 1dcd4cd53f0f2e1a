"""`config write` names the parts of gateways that have no effect."""

import pytest

from raftreg.schema.config.warnings import config_warnings


def ingress(protocol="http", service=(), **fields):
    listener = {"port": 80, "protocol": protocol, "services": [{"name": "web", **dict(service)}]}
    return {"kind": "ingress-gateway", "name": "in", "listeners": [listener], **fields}


def terminating(name="external", **service):
    return {"kind": "terminating-gateway", "name": name, "services": [{"name": "pay", **service}]}


@pytest.mark.parametrize(
    ("entry", "text"),
    [
        (ingress(), "only while `raftreg edge run --name in` runs"),
        (ingress(tls={"enabled": True}), "port 80 stays closed: it has TLS"),
        (ingress("grpc"), "port 80 stays closed: an edge speaks http and tcp, not grpc"),
        (ingress(service={"name": "*"}), "the service * at port 80 is not exposed"),
        (ingress(service={"request_headers": {"remove": ["a"]}}), "a service-router does"),
        (ingress(service={"max_connections": 5}), "MaxConnections has no effect; Raftreg.Bulk"),
        (ingress(defaults={"max_connections": 5}), "Defaults has no effect; UpstreamConfig"),
        (terminating("other"), "only the entry named external"),
        (terminating() | {"services": [{"name": "*"}]}, "* lists nothing"),
        (terminating(ca_file="/ca.pem"), "pay gets no calls"),
    ],
)
def test_warnings(entry, text):
    assert text in list(config_warnings(entry))[-1]


@pytest.mark.parametrize(
    "entry", [ingress(meta={"raftreg-edge": "true"}), terminating(ca_file="/ca.pem", sni="pay")]
)
def test_entries_of_the_commands_get_none(entry):
    assert not list(config_warnings(entry))
