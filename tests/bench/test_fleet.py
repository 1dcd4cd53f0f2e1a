"""Fleets of one simulated agent with real servers. `make fleet` runs a thousand agents."""

import asyncio
import contextlib
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import parse_qs

import msgspec
import pytest

from bench.failure import BenchFailure
from bench.fleet import agent as simulated
from bench.fleet.agent import Agent
from bench.fleet.events import EVENTS, measure_all
from bench.fleet.fleet import Fleet, Shape, running_fleet
from bench.fleet.hosts import HostRows, token_of
from bench.fleet.orders import Order
from bench.fleet.secured import token_file
from bench.fleet.worker import shared_of
from bench.secured import certificate_of, https_url
from raftreg.client.api import RegistryClient
from raftreg.config import AgentSettings
from raftreg.config.acl import AccessSettings
from raftreg.config.tls import TlsSettings
from raftreg.http.link import LinkStream
from raftreg.http.reply import AGENT_HEADER
from raftreg.remote.view.catalog_view import VIEW_PATH
from raftreg.schema.access.authority import HISTORY_PATH
from raftreg.schema.catalog.node_sync import FAILURE
from raftreg.schema.servers import IDENTITY_PATH
from raftreg_agent.access import host_rights
from raftreg_agent.cluster import problem_reports
from raftreg_agent.coordinates import PING_PATH, UPDATE_PATH
from raftreg_agent.expiry.lease import RENEW_PATH
from raftreg_agent.registration.registrar import SYNC_PATH
from tests.agent.servers_rig import running
from tests.support.waiting import eventually

#: What an agent sends after a restart and one change.
PATHS = {RENEW_PATH, VIEW_PATH, IDENTITY_PATH, PING_PATH, UPDATE_PATH, SYNC_PATH}
PATHS |= {host_rights.DENIALS_PATH, HISTORY_PATH, problem_reports.REPORT_PATH}


class Requests:
    """The forms of the requests that are written to links: all but their values."""

    def __init__(self) -> None:
        self._sent: dict[LinkStream, bytes] = {}

    @contextlib.contextmanager
    def recording(self) -> Iterator[None]:
        """Record the requests of this process during the block."""
        write = LinkStream.write

        def record(stream: LinkStream, data: bytes) -> None:
            self._sent[stream] = self._sent.get(stream, b"") + data
            write(stream, data)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(LinkStream, "write", record)
            yield

    def forms(self) -> set[tuple[str, ...]]:
        """Return path, method, names in query and headers, and fields of a renewal's claim."""
        forms = {form for data in self._sent.values() for form in self._parse(data)}
        # A view asks for an identity, with the agent's headers, only while there is no leader.
        return {form for form in forms if form[0] != IDENTITY_PATH or AGENT_HEADER not in form}

    def has(self, paths: set[str]) -> bool:
        """Return whether there was a request for each of some paths."""
        return paths <= {form[0] for form in self.forms()}

    def _parse(self, data: bytes) -> Iterator[tuple[str, ...]]:
        while data:
            head, _, data = data.partition(b"\r\n\r\n")
            start, *lines = head.decode().split("\r\n")
            headers = {name: value.strip() for name, _, value in (x.partition(":") for x in lines)}
            size = int(headers.get("Content-Length", 0))
            if len(data) < size:
                return
            body, data = data[:size], data[size:]
            method, target, _ = start.split()
            path, _, query = target.partition("?")
            path = HISTORY_PATH if path.startswith(HISTORY_PATH) else path  # ends with the host
            claim = msgspec.json.decode(body)["nodes"][0] if path == RENEW_PATH else ()
            params = parse_qs(query, keep_blank_values=True).keys() - {FAILURE}  # depends on checks
            names = [*params, *headers, *claim]
            yield (path, method, headers["Accept-Encoding"], *sorted(names))


async def test_a_failed_event_prints_the_log_of_each_server(tmp_path, monkeypatch):
    logs, said = [], []

    async def fail(fleet, _meter, _scale):
        logs.extend(process.log_tail() for process in fleet.servers.processes.values())
        raise BenchFailure("no recovery")

    monkeypatch.setitem(EVENTS, "idle", fail)
    with pytest.raises(BenchFailure, match="no recovery"):
        await anext(measure_all(Shape(1), ["idle"], 1, tmp_path, said.append))
    assert [log.splitlines()[-1] in said[-1] for log in logs] == [True] * 3


async def test_a_simulated_agent_sends_what_a_real_one_sends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (host_rights, simulated):
        monkeypatch.setattr(module, "REPORT_EVERY_S", 0.5)
    monkeypatch.setattr(problem_reports, "LOOK_EVERY_S", 0.5)
    async with running_fleet(Shape(1), tmp_path, print) as fleet:
        real = await _real_requests(fleet, tmp_path / "agent")
        assert (await _simulated_requests(fleet)).forms() == real.forms()


async def _real_requests(fleet: Fleet, data_dir: Path) -> Requests:
    layout, requests = fleet.servers.layout, Requests()
    cert, key = map(str, certificate_of(layout, "client"))
    ca = str(layout.directory / "consul-agent-ca.pem")
    token = str(token_file(layout))
    settings = AgentSettings(
        node="real",
        http_port=0,
        dns_port=-1,
        data_dir=str(data_dir),
        join=tuple(map(https_url, layout.servers)),
        tls=TlsSettings(cert_file=cert, key_file=key, ca_file=ca, outgoing=True),
        acl=AccessSettings(agent_token_file=token, default_token_file=token),
    )
    async with running(settings) as app:
        await eventually(lambda: app.local.registrar.syncs_total and app.local.registrar.quiet)
        await eventually((data_dir / "servers.json").exists)
    with requests.recording():
        async with running(settings) as app, RegistryClient([app.http_address]) as client:
            await eventually(lambda: app.local.lease.renewals_total)
            await client.request("PUT", "/v1/agent/service/register", json={"Name": "web"})
            await eventually(lambda: requests.has(PATHS))
    return requests


async def _simulated_requests(fleet: Fleet) -> Requests:
    await fleet.order(Order("silence"))
    setup, requests = fleet.setup_of(range(1)), Requests()
    first = Agent(HostRows(0), token_of(setup.secret, 0), shared_of(setup), has_links=True)
    agent = first.restarted()
    agent.view.resume_at(setup.epoch, setup.index)
    with requests.recording():
        async with asyncio.TaskGroup() as tasks:
            agent.start(tasks)
            try:
                await eventually(lambda: agent.is_steady)
                agent.change()
                await eventually(lambda: requests.has(PATHS))
            finally:
                await agent.stop()
    return requests
