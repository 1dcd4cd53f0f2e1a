"""Collects the facts that a running server or agent tells about itself."""

from collections.abc import Mapping
from contextlib import suppress
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec
from prometheus_client.parser import text_string_to_metric_families

from raftreg.client.api import RegistryClient
from raftreg.client.http import Response
from raftreg.errors import RaftregError
from raftreg_cli.doctor.facts import Disk, Listener, Process, Unknown

#: Time limit for one request.
ANSWER_S: Final = 3.0
_SNAPSHOT: Final = {"method": "GET", "route": "/v1/snapshot", "code": "200"}
_SECONDS_OF_DATE: Final = 1.0


class Dns(msgspec.Struct, frozen=True):
    """First DNS listener of a process. `port` is -1 if it has none."""

    host: str
    port: int
    domain: str


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """Facts that one process tells. Each may be `Unknown`, if the token does not suffice.

    Attributes:
        clock_ahead_s: Seconds by which its clock is ahead of this host's; None if unknown.
    """

    process: Process | Unknown
    disk: Disk | Unknown
    dns: Dns | Unknown
    clock_ahead_s: float | None


async def ask(client: RegistryClient) -> Report:
    """Ask a process about itself."""
    began_s = client.clock.wall()
    itself = await _get(client, "/v1/agent/self")
    ended_s = client.clock.wall()
    if isinstance(itself, Unknown):
        return nothing(itself.reason)
    metrics = await _get(client, "/v1/agent/metrics", format="prometheus")
    values = {} if isinstance(metrics, Unknown) else _values(metrics.body.decode())
    host = await _get(client, "/v1/agent/host")
    body: dict[str, Any] = itself.json(dict[str, Any])
    return Report(
        process=process_of(body, values),
        disk=host if isinstance(host, Unknown) else disk_of(host.json(dict[str, Any])),
        dns=_dns(body),
        clock_ahead_s=_ahead_s(itself.headers, began_s, ended_s),
    )


def nothing(reason: str) -> Report:
    """Return the report of a process that could not be asked."""
    missing = Unknown(reason)
    return Report(process=missing, disk=missing, dns=missing, clock_ahead_s=None)


async def _get(client: RegistryClient, path: str, **params: str) -> Response | Unknown:
    """Send one request; return the reason if it fails."""
    try:
        return await client.request("GET", path, params=params, deadline_s=ANSWER_S, repeat_s=0.0)
    except RaftregError as error:
        return Unknown(error.message)


def process_of(body: Mapping[str, Any], metrics: Mapping[str, float]) -> Process:
    """Build the facts about a process.

    Args:
        body: Response of `/v1/agent/self`.
        metrics: Values by name; empty if they can't be read.
    """
    config, settings = body["Config"], body["DebugConfig"]
    is_server = bool(config["Server"])
    data_dir = str(settings.get("DataDir", ""))
    stats = body.get("Stats") or {}
    level = (stats.get("raft") or {}).get("feature_level")
    return Process(
        node=str(config["NodeName"]),
        is_server=is_server,
        version=str(config.get("RaftregVersion", "")),
        http=tuple(_listeners(settings)),
        # A server's settings name the directory above that of its agent.
        data_dir=str(Path(data_dir).parent) if is_server and data_dir else data_dir,
        feature_level=None if level is None else int(level),
        zone=str((body.get("Meta") or {}).get("zone", "")),
        files_max=_whole(metrics.get("process_max_fds")),
        files_open=_whole(metrics.get("process_open_fds")),
        started_s=metrics.get("process_start_time_seconds"),
        backups=int(metrics.get("backups", 0)),
    )


def _listeners(settings: Mapping[str, Any]) -> list[Listener]:
    """Return the HTTP listeners. Their URLs have the scheme `tcp`, as in Consul."""
    found = []
    for field, scheme in (("HTTPAddrs", "http"), ("HTTPSAddrs", "https")):
        for url in settings.get(field) or ():
            parts = urlsplit(url)
            if parts.hostname and parts.port:  # a Unix socket has neither
                found.append(Listener(scheme, parts.hostname, parts.port))
    return found


def disk_of(body: Mapping[str, Any]) -> Disk | Unknown:
    """Return the disk from the response of `/v1/agent/host`, which does not tell its type."""
    disk = body.get("Disk")
    if not disk:
        return Unknown("the process can't read its disk")
    return Disk(path=disk["path"], kind="", free=1 - disk["usedPercent"] / 100)


def _dns(body: Mapping[str, Any]) -> Dns:
    settings = body["DebugConfig"]
    hosts = (urlsplit(url).hostname for url in settings.get("DNSAddrs") or ())
    return Dns(
        host=next(hosts, None) or "127.0.0.1",
        port=int(settings.get("DNSPort", -1)),
        domain=str(settings.get("DNSDomain", "consul.")).rstrip("."),
    )


def _values(page: str) -> dict[str, float]:
    """Return the values that are needed from a page of metrics.

    The result has the metrics without labels by name, and the number of fetched snapshots as
    "backups".
    """
    found: dict[str, float] = {}
    for family in text_string_to_metric_families(page):
        for sample in family.samples:
            if not sample.labels:
                found[sample.name] = sample.value
            elif sample.name == "raftreg_http_requests_total" and sample.labels == _SNAPSHOT:
                found["backups"] = sample.value
    return found


def _ahead_s(headers: Mapping[str, str], began_s: float, ended_s: float) -> float | None:
    """Compare the `Date` of a response with the time between request and response here.

    Returns:
        The seconds by which the other clock is at least ahead; 0 if it can be the same time; None
        without a valid date.
    """
    with suppress(ValueError):
        date_s = parsedate_to_datetime(headers.get("Date", "")).timestamp()
        if date_s > ended_s:
            return date_s - ended_s
        return min(date_s + _SECONDS_OF_DATE - began_s, 0.0)
    return None


def _whole(value: float | None) -> int | None:
    return None if value is None else int(value)
