"""Registrations of well-known programs, with all fields that they send."""

from typing import Any

import pytest

from raftreg.model import Status, Weights
from raftreg.schema.catalog.checks import CheckKind, check_definition
from raftreg.schema.catalog.service_definition import service_definition
from raftreg.server.catalog.json import catalog_registration

#: As Go writes the `Definition` of a check that has none.
NO_DEFINITION = {
    "HTTP": "", "Header": None, "Method": "", "Body": "", "TLSServerName": "",
    "TLSSkipVerify": False, "TCP": "", "TCPUseTLS": False, "UDP": "", "GRPC": "", "OSService": "",
    "GRPCUseTLS": False, "Interval": "0s", "Timeout": "0s", "DeregisterCriticalServiceAfter": "0s",
}  # fmt: skip

NOMAD = {
    "ID": "_nomad-task-0c3f-group-api-api-9090",
    "Name": "api",
    "Tags": ["a"],
    "Port": 21341,
    "Address": "10.0.0.5",
    "TaggedAddresses": {"lan_ipv4": {"Address": "10.0.0.5", "Port": 21341}},
    "Meta": {"external-source": "nomad"},
    "Check": None,
    "Checks": None,
    "Connect": {
        "SidecarService": {
            "Port": 25018,
            "Address": "10.0.0.5",
            "Check": None,
            "Checks": [
                {"Name": "Connect Sidecar Aliasing api", "AliasService": "api"},
                {"Name": "Connect Sidecar Listening", "TCP": "10.0.0.5:25018", "Interval": "10s"},
            ],
            "Proxy": {
                "LocalServicePort": 9090,
                "Config": {
                    "bind_address": "0.0.0.0",
                    "bind_port": 25018,
                    "envoy_stats_tags": ["nomad.alloc_id=0c3f"],
                },
                "Upstreams": [
                    {"DestinationName": "db", "LocalBindPort": 5432, "MeshGateway": {}},
                ],
                "MeshGateway": {},
                "Expose": {},
            },
        }
    },
}
FABIO = {
    "ID": "fabio-host-9998",
    "Name": "fabio",
    "Port": 9998,
    "Address": "10.0.0.5",
    "Check": {"HTTP": "http://[10.0.0.5]:9998/health", "Interval": "1s", "Timeout": "3s"},
    "Checks": None,
}
REGISTRATOR = {
    "ID": "host:redis:6379",
    "Name": "redis",
    "Port": 32768,
    "Address": "10.0.0.5",
    "Check": {"TCP": "10.0.0.5:32768", "Interval": "10s", "DeregisterCriticalServiceAfter": "10m"},
    "Checks": None,
}
SPRING = {
    "ID": "orders-8080",
    "Name": "orders",
    "Tags": [],
    "Address": "10.0.0.5",
    "Meta": {"secure": "false"},
    "Port": 8080,
    "Check": {
        "Interval": "10s",
        "HTTP": "http://10.0.0.5:8080/actuator/health",
        "Header": {},
        "Timeout": "10s",
        "TLSSkipVerify": False,
    },
}
PATRONI = {
    "name": "main",
    "id": "main/pg1",
    "port": 5432,
    "address": "10.0.0.5",
    "tags": ["replica"],
    "check": {
        "http": "http://10.0.0.5:8008/replica",
        "interval": "5s",
        "DeregisterCriticalServiceAfter": "150.0s",
    },
    "enableTagOverride": True,
}


@pytest.mark.parametrize("body", [NOMAD, FABIO, REGISTRATOR, SPRING, PATRONI])
def test_registrations_of_known_programs_are_accepted(body: dict[str, Any]) -> None:
    definition = service_definition(body)
    assert definition.service.port > 0


def test_vault_registers_a_service_and_then_its_check() -> None:
    """A listener on a Unix socket has port -1."""
    socket = {"ID": "vault:/run/v:-1", "Name": "vault", "Port": -1, "Address": "/run/v"}
    assert service_definition({**socket, "Check": None, "Checks": None}).service.port == 0
    sealed = {
        "ID": "vault:10.0.0.5:8200:vault-sealed-check",
        "Name": "Vault Sealed Status",
        "ServiceID": "vault:10.0.0.5:8200",
        "TTL": "15s",
        "Status": "critical",
    }
    check = check_definition(sealed)
    assert (check.kind, check.status, check.ttl_s) == (CheckKind.TTL, Status.CRITICAL, 15.0)


@pytest.mark.parametrize(
    "ports", [{"Port": 8080}, {"Port": 0, "Ports": [{"Name": "http", "Port": 8080}]}]
)
def test_the_catalog_sync_of_kubernetes_is_taken(ports: dict[str, Any]) -> None:
    """Go sends every field, most of them empty; newer versions send a list of ports."""
    service = {
        "ID": "web-6c1b",
        "Service": "web",
        "Tags": ["k8s"],
        "Meta": {"external-source": "kubernetes", "external-k8s-ns": "default"},
        "Address": "10.1.2.3",
        "Weights": {"Passing": 0, "Warning": 0},
        "EnableTagOverride": False,
        "Locality": None,
        **ports,
    }
    check = {
        "Node": "",
        "CheckID": "default/web-6c1b",
        "Name": "Kubernetes Readiness Check",
        "Status": "passing",
        "Notes": "",
        "Output": "Kubernetes health checks passing",
        "ServiceID": "web-6c1b",
        "ServiceName": "",
        "Type": "kubernetes-readiness",
        "ExposedPort": 0,
        "Definition": NO_DEFINITION,
    }
    body = {
        "ID": "",
        "Node": "k8s-sync",
        "Address": "127.0.0.1",
        "TaggedAddresses": None,
        "NodeMeta": {"external-source": "kubernetes"},
        "Datacenter": "",
        "Service": service,
        "Check": check,
        "Checks": None,
        "SkipNodeUpdate": True,
        "Partition": "",
        "Locality": None,
    }
    command = catalog_registration(body, datacenter="dc1")
    assert command.service is not None
    assert (command.service.port, command.service.weights) == (8080, Weights())
    (row,) = command.checks
    assert (row.type, row.definition, row.node) == ("kubernetes-readiness", {}, "k8s-sync")
