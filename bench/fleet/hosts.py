"""Names, addresses, tokens and rows of the simulated hosts. Each follows from the host's number."""

import re
from collections.abc import Collection, Iterable, Mapping
from typing import Final
from uuid import UUID, uuid5

import msgspec

from raftreg.model import Check, Node, ServiceInstance, Status

INSTANCES: Final = 10  #: of a host
SERVICE_SIZE: Final = 50  #: instances of a service
DATACENTER: Final = "dc1"
#: Finds the monotonic time of a change in the output of a check.
CHANGED_AT: Final = re.compile(rb"changed at (\d+\.\d+) s")


def name_of(number: int) -> str:
    """Return the node name of a host."""
    return f"host-{number:05}"


def is_simulated(name: str) -> bool:
    """Return whether a node name is that of a simulated host."""
    return name.startswith("host-")


def token_of(secret: str, number: int) -> str:
    """Return the token of a host's agent, given the management token of its cluster."""
    return str(uuid5(UUID(secret), name_of(number)))


def node_of(number: int) -> Node:
    """Return the catalog entry of a host. Its address is a loopback address of its own."""
    address = f"127.10.{number // 250}.{number % 250 + 1}"
    return Node(
        name=name_of(number),
        id=str(UUID(int=number + 1, version=4)),
        address=address,
        datacenter=DATACENTER,
        tagged_addresses=dict.fromkeys(("lan", "wan", "lan_ipv4", "wan_ipv4"), address),
        meta={"consul-network-segment": ""},
    )


class HostRows:
    """The registrations of a host; see `HostRegistrations` for the methods.

    Args:
        number: Number of the host.
        instances: Number of its instances.
    """

    def __init__(self, number: int, instances: int = INSTANCES) -> None:
        self.node = node_of(number)
        first = number // SERVICE_SIZE * INSTANCES
        rows = [self._instance(f"service-{first + k}", 20_000 + k) for k in range(instances)]
        self._services = {row.id: row for row in rows}
        self._checks = {row.check_id: row for row in map(self._check, rows)}

    def _instance(self, name: str, port: int) -> ServiceInstance:
        return ServiceInstance(
            node=self.node.name,
            id=f"{name}-{self.node.name}",
            name=name,
            tags=("http", "v1"),
            port=port,
            meta={"version": "1.4.2"},
        )

    def _check(self, service: ServiceInstance) -> Check:
        return Check(
            node=self.node.name,
            check_id=f"service:{service.id}",
            name=f"Service '{service.name}' check",
            status=Status.PASSING,
            output=f"HTTP GET http://{self.node.address}:{service.port}/health: 200 OK",
            service_id=service.id,
            service_name=service.name,
            type="http",
        )

    def change(self, now_s: float) -> str:
        """Change the status of a check, with the time in its output; return its id."""
        row = next(iter(self._checks.values()))
        status = Status.WARNING if row.status is Status.PASSING else Status.PASSING
        output = f"changed at {now_s:.6f} s"
        self._checks[row.check_id] = msgspec.structs.replace(row, status=status, output=output)
        return row.check_id

    def service_rows(self) -> Mapping[str, ServiceInstance]:  # noqa: D102
        return self._services

    def check_ids(self) -> Iterable[str]:  # noqa: D102
        return self._checks

    def check_row(self, check_id: str) -> Check | None:  # noqa: D102
        return self._checks.get(check_id)

    def checks_of(self, service_id: str) -> Iterable[Check]:  # noqa: D102
        return (self._checks[f"service:{service_id}"],)

    def overridable(self) -> Collection[str]:  # noqa: D102
        return ()

    def take_tags(self, service_id: str, tags: tuple[str, ...]) -> None:  # noqa: D102
        raise AssertionError(f"the tags of {service_id} are not overridable: {tags}")
