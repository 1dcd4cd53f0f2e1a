"""The check that ties a registration to a listening port, instead of a process.

Workers come and go, and none of them knows whether another will follow. So none deregisters: the
agent does, when the port that accepted connections refuses them. Consul sees an ordinary TCP
check, and deregisters the instance after a minute or two.
"""

from typing import Any, Final

_ID_PREFIX: Final = "raftreg-port:"
#: `Notes` of a TCP check whose target the agent chooses. Consul probes the written one.
FOLLOWS_INSTANCE: Final = "Probes the address at which the instance is called."


def port_check(service_id: str, address: str) -> dict[str, Any]:
    """Return the definition of the check; `address` is "host:port"."""
    return {
        "CheckID": _ID_PREFIX + service_id,
        "Name": "Port",
        "Notes": "The instance is deregistered when its port is closed.",
        "TCP": address,
        "Interval": "1s",
        "DeregisterCriticalServiceAfter": "1m",
    }


def address_check_id(service_id: str) -> str:
    """Return the id of a check with `FOLLOWS_INSTANCE`, if its instance also has an HTTP check."""
    return f"service:{service_id}:address"


def reports_closed_port(check_id: str, output: str) -> bool:
    """Tell whether the output of a check means that its instance has ended."""
    return check_id.startswith(_ID_PREFIX) and output.endswith("connection refused")
