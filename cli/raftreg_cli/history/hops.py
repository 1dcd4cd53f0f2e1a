"""The part of `raftreg why` that follows a call hop by hop, and names the first that fails.

Each hop is observed where that is possible: callers' sidecars and the route by the list of
problems, the program's port by the check of its sidecar, the called port and TLS from this host.
No server or agent connects anywhere for it.
"""

import asyncio
import socket
import ssl
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec

from raftreg.client.http import FILTERED_HEADER
from raftreg.client.liveness.program_check import STOPPING
from raftreg.client.options import segment
from raftreg.config.addresses import is_loopback
from raftreg.config.certificates import client_context
from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.core.changes import fold
from raftreg.core.config.entries.gateways import LinkedService
from raftreg.errors import Forbidden, RaftregError
from raftreg.model import PROGRAM_AWAY, SERVER_SERVICE, SIDECAR_CHECK_PREFIX, SIDECAR_STOPPED
from raftreg.problems.json import ListedProblemJson
from raftreg.schema.catalog.proxies import ASIDE, CONNECT_PROXY, OWN_SIDECAR
from raftreg_cli.call import Call
from raftreg_cli.history.dialing import Hop, Tls, dial

#: Instances that are probed, all at once, and services whose sidecars' upstreams are read.
INSTANCES_MAX: Final = 20
CALLERS_MAX: Final = 10
_OF_ROUTE: Final = ("no_usable_instance", "calls_denied")
_NAMES: Final = {"caller": "a caller's sidecar", "tls": "TLS", "program": "the program's port"}

Json = dict[str, Any]
Problems = Sequence[ListedProblemJson]


class Way(msgspec.Struct, frozen=True, rename="pascal"):
    """The hops to an instance. `calls_succeed`: most recent calls of the mesh to it did."""

    node: str
    id: str = msgspec.field(name="ID")
    hops: list[Hop]
    calls_succeed: bool


class Probes(msgspec.Struct, frozen=True, rename="pascal"):
    """The ways from this host, and the first hop that fails for callers, if one was seen."""

    host: str = msgspec.field(name="From")
    instances: list[Way]
    omitted: int
    first_failure: Hop | None

    def lines(self) -> Iterator[str]:
        """Yield the lines for the output as text."""
        if self.instances:
            more = f" ({self.omitted} more instances are not tried)" * bool(self.omitted)
            yield f"The way of a call, tried from {self.host}{more}:"
        for way in self.instances:
            seen = "; ".join(each.seen for each in way.hops)
            is_own = way.calls_succeed and any(it.works is False and not it.by for it in way.hops)
            yield f"  {way.id} on {way.node}: {seen}." + " Calls of the mesh succeed." * is_own
        if (hop := self.first_failure) is not None:
            name = _NAMES.get(hop.hop, f"the {hop.hop}")
            seen = "See its problem above." if hop.hop in ("route", "call") else hop.seen
            observer = f"by {hop.by}" if hop.by else f"from {self.host}"
            yield f"First hop that fails, seen {observer}: {name}. {seen}"


async def probes_of(
    call: Call, service: str, problems: Problems, linked: LinkedService | None, path: str
) -> Probes:
    """Probe the instances of a service, the failing ones first. `linked` lists an outside one.

    Raises:
        RaftregError: The instances can't be read, or some of their sidecars.
    """
    errors: dict[str, float] = {}
    with suppress(RaftregError):  # it needs a leader
        for each in (await call.get("/v1/mesh/traffic", service=service)).get("Instances", ()):
            if fold(each["Destination"]) == fold(service) and each["Count"]:
                errors[each["Instance"]] = each["ErrorShare"]
    rows = await _called(call, service, is_outside=linked is not None)
    rows.sort(key=lambda row: (not _critical(row), -errors.get(row["Key"], 0.0)))
    tried = rows[:INSTANCES_MAX]
    tls = await _tls(call, service, linked) if linked or any(map(_is_of_mesh, tried)) else None
    found = await asyncio.gather(
        *(_hops(row, tls if linked or _is_of_mesh(row) else None, path) for row in tried)
    )
    ways = [
        Way(row["Node"]["Node"], row["Service"]["ID"], hops, errors.get(row["Key"], 1.0) < 1 / 2)
        for row, hops in zip(tried, found, strict=True)
    ]
    first = await _of_caller(call, service, problems) or _first_failure(service, ways, problems)
    return Probes(socket.gethostname(), ways, len(rows) - len(tried), first)


async def _called(call: Call, service: str, *, is_outside: bool) -> list[Json]:
    """Return health entries with `Dialed` and `Key`: the registration that callers connect to.

    Instances that are out are omitted, unless their sidecar's check says why, or they are outside.
    """
    rows = await call.get(f"/v1/health/service/{segment(service)}", stale="", sidecars="")
    found = [] if is_outside else await _connected(call, service)
    sidecars = {(each["Node"]["Node"], each["Service"]["ID"]): each for each in found}
    for row in rows:
        dialed = sidecars.get((row["Node"]["Node"], row.get("Sidecar")), row)
        if _is_stopped(dialed) and _proxy(dialed["Service"]).get("Config", {}).get(ASIDE):
            row["Checks"] = [it for it in row["Checks"] if it["ServiceID"] != row["Sidecar"]]
            dialed = row
        row |= {
            "Dialed": dialed["Service"],
            "Key": f"{row['Node']['Node']}/{dialed['Service']['ID']}",
        }
    return [
        row
        for row in rows
        if row["Dialed"]["Port"] and not _is_stopped(row) and service != SERVER_SERVICE
        if is_outside or not _critical(row) or _sidecar_check(row).get("Status") == "critical"
    ]


async def _connected(call: Call, service: str) -> list[Json]:
    """Return all sidecars of a service, or fail: a hidden one would leave a wrong port to try."""
    with suppress(Forbidden):
        path = f"/v1/health/connect/{segment(service)}"
        response = await call.client.request("GET", path, params={"stale": ""})
        if FILTERED_HEADER not in response.headers:
            return list(response.json())
    raise Forbidden(f"this token may not read all sidecars of {service}")


async def _tls(call: Call, service: str, linked: LinkedService | None) -> Tls | Hop | None:
    """Return the TLS that callers expect, or the reason for which this host can't try it."""
    try:
        if linked is not None:
            name, file = linked.get("SNI"), linked.get("CAFile", "")
            kind: Final = "mutual" if linked.get("CertFile") else "host"
            return Tls(client_context(ca_file=file), name, kind) if name else None
        roots = (await call.get("/v1/agent/connect/ca/roots"))["Roots"]
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.load_verify_locations(cadata="\n".join(each["RootCert"] for each in roots))
    except (RaftregError, ssl.SSLError, ValueError) as error:
        return Hop("tls", None, f"TLS is not tried: {error}")
    return Tls(context, service)


async def _hops(row: Json, tls: Tls | Hop | None, path: str) -> list[Hop]:
    """Return the hops to the program of a row of `_called`, up to the first failure."""
    dialed, check = row["Dialed"], _sidecar_check(row)
    if check.get("Status") == "critical":
        output = " ".join(check["Output"].split())
        return [
            Hop(
                "program" if PROGRAM_AWAY in output else "sidecar",
                False,
                output,
                "the check of its sidecar",
            )
        ]
    if any(each.get("Type") == "udp" for each in row["Checks"]):
        return [Hop("port", None, "not tried: it is checked by UDP")]
    address, port = dialed["Address"] or row["Node"]["Address"], dialed["Port"]
    if isinstance(tls, Hop):
        return [*(await dial(address, port))[0], tls]
    hops, is_here = await dial(address, port, tls, "" if _is_of_mesh(row) else path)
    if not hops[-1].works or not _is_of_mesh(row):
        return hops
    if dialed.get("Kind") == CONNECT_PROXY:
        local = _proxy(dialed).get("LocalServiceAddress") or "127.0.0.1"
        port = _proxy(dialed).get("LocalServicePort") or row["Service"]["Port"]
        if is_here and (local == address or is_loopback(local)):
            return hops + (await dial(local, port, None, path, "program"))[0]
        is_watched = check.get("Notes") == OWN_SIDECAR
        seen = "its sidecar reports no failure at" if is_watched else "this host can't try"
        hops.append(Hop("program", None, f"{seen} the program's port {port}"))
    return hops + [Hop("request", None, "no request: that needs a caller's certificate")] * bool(
        path
    )


async def _of_caller(call: Call, service: str, problems: Problems) -> Hop | None:
    """Return the first problem of a sidecar that has the service as an upstream."""
    found = [it for it in problems if it.code.startswith("sidecar_") and not it.warning]
    for problem in found[:CALLERS_MAX]:
        with suppress(RaftregError):
            for row in await _connected(call, problem.subject.removeprefix("service ")):
                upstreams = _proxy(row["Service"]).get("Upstreams") or ()
                if fold(service) in (fold(each["DestinationName"]) for each in upstreams):
                    return Hop("caller", False, problem.fact, problem.host or "the leader")
    return None


def _first_failure(service: str, ways: Sequence[Way], problems: Problems) -> Hop | None:
    """Return the first failure behind the caller's sidecar.

    This host may have another way than the callers. So their observations come first, and a failed
    probe does not count if their calls succeed.
    """
    failed = [
        msgspec.structs.replace(hop, seen=f"{way.id} on {way.node}: {hop.seen}.")
        for way in ways
        for hop in way.hops
        if hop.works is False and (hop.by or hop.hop == "request" or not way.calls_succeed)
    ]
    own = [
        it for it in problems if fold(it.subject) == fold(f"service {service}") if not it.warning
    ]
    listed = [Hop("route", False, it.fact, "the leader") for it in own if it.code in _OF_ROUTE]
    listed += [Hop("call", False, it.fact, "callers") for it in own if it.code == "calls_failing"]
    hosts = {way.node for way in ways if not way.calls_succeed}
    of_hosts = (each for each in problems if each.host in hosts)
    lost = [Hop("port", False, it.fact, it.host) for it in of_hosts if it.code == "address_lost"]
    reported = [each for each in failed if each.by]
    total = reported if len(reported) == len(ways) else []  # the route then fails for this reason
    return next(iter((*lost, *total, *listed, *reported, *failed)), None)


def _proxy(service: Json) -> Json:
    return {name: value for name, value in (service.get("Proxy") or {}).items() if value}


def _is_of_mesh(row: Json) -> bool:
    dialed = row["Dialed"]
    return dialed.get("Kind") == CONNECT_PROXY or bool((dialed.get("Connect") or {}).get("Native"))


def _sidecar_check(row: Json) -> Json:
    return next((it for it in row["Checks"] if it["CheckID"].startswith(SIDECAR_CHECK_PREFIX)), {})


def _critical(row: Json) -> list[Json]:
    return [each for each in row["Checks"] if each["Status"] == "critical"]


def _is_stopped(row: Json) -> bool:
    """Return whether an instance is in maintenance, or was stopped in order."""
    return any(
        is_maintenance(it["CheckID"]) or it["Name"] == SIDECAR_STOPPED or STOPPING in it["Output"]
        for it in _critical(row)
    )
