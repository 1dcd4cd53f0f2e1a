"""Checks of other datacenters. All findings are warnings: this datacenter works alone. Pure."""

from collections.abc import Iterator
from typing import Final

from raftreg.problems import Problem
from raftreg.schema.datacenters import DatacenterJson
from raftreg_cli.doctor.diagnosis import Check, finding
from raftreg_cli.doctor.facts import Facts, RemoteService, Skip, known
from raftreg_cli.doctor.listed import listed

_outages = listed("datacenter_down", needs_list=False)


def _joined(facts: Facts) -> tuple[DatacenterJson, ...]:
    if not (found := known(facts.datacenters)):
        raise Skip
    return found


def _down(facts: Facts) -> Iterator[Problem]:
    _joined(facts)
    return _outages(facts)


def _insecure(facts: Facts) -> Iterator[Problem]:
    for other in _joined(facts):
        if other.insecure:
            yield finding(
                f"The datacenter {other.name} was joined with --insecure.",
                "Without HTTPS, others on the network can read the traffic and pose as either "
                "side. Without access control, callers can bypass the grants.",
                "Turn on HTTPS and access control in both, then invite and join with --replace.",
                warning=True,
            )


def _sidecars(facts: Facts) -> Iterator[Problem]:
    if not facts.remote_services:
        raise Skip
    for service in facts.remote_services:
        if isinstance(service, RemoteService) and service.unreachable:
            yield finding(
                f"This host can't reach sidecars of {service.name} in {service.datacenter}: "
                f"{', '.join(service.unreachable)}.",
                "Calls to another datacenter go directly from sidecar to sidecar.",
                "Open these ports, add a route, or set advertise_addr_wan on those hosts.",
                warning=True,
            )
    for service in facts.remote_services:
        known(service)


CHECKS: Final = (
    Check("datacenters-up", "The copies of all other datacenters are under 10 s old.", _down),
    Check("datacenters-secure", "No datacenter was joined with --insecure.", _insecure),
    Check(
        "datacenters-sidecars",
        "This host reaches a sample of the sidecars that calls go to in other datacenters.",
        _sidecars,
    ),
)
