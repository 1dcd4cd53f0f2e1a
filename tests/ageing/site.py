"""Three servers and an agent with TLS and tokens, in the process of a test.

Days pass by steps of all clocks. The election timeout is longer than a step, so the leader stays as
in a quiet month: a change of role would clear its tables.
"""

import asyncio
import gc
import json
import os
import ssl
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from random import Random

import aiohttp

from raftreg.client.api import RegistryClient
from raftreg.config import (
    AccessSettings,
    AgentSettings,
    ExternalCheckSettings,
    ServerSettings,
)
from raftreg.config.acl import AclTokens
from raftreg.config.tls import TlsSettings
from raftreg.raft.api import Role
from raftreg.raft.storage import real_disk
from raftreg.runtime.clock import SystemClock
from raftreg.server.history import recorder
from raftreg.tls.authority import new_authority
from raftreg_agent.app import AgentApp
from raftreg_agent.process.reloading import SettingsReloader
from raftreg_cli.processes import run_server
from raftreg_cli.processes.server_process import run_server_process
from tests.server.access_rig import MANAGEMENT
from tests.support.ports import free_port
from tests.support.waiting import eventually

DAY_S = 86_400
STEP_S = 4 * DAY_S
#: X509_V_FLAG_NO_CHECK_TIME, since OpenSSL reads the real clock.
_ANY_TIME = 0x200000


class Site:
    """The running processes.

    Attributes:
        servers: The `ServerParts` of each server.
        client: A Python client of the agent that lasts as long as the site.
    """

    agent: AgentApp
    client: RegistryClient
    http: aiohttp.ClientSession

    def __init__(self, directory, clock, tasks, stack):
        self.directory, self.stack = directory, stack
        self.servers = []
        self._clock, self._tasks = clock, tasks

    def spawn(self, work):
        """Run a coroutine until the site ends, and return its task."""
        task = self._tasks.create_task(work)
        self.stack.push_async_callback(_end, task)
        return task

    def with_role(self, role):
        """Return a server that has a role; None without one."""
        return next((it for it in self.servers if it.replica.status().role is role), None)

    @property
    def addresses(self):
        """HTTP addresses of the agent, the leader and a follower."""
        servers = map(self.with_role, (Role.LEADER, Role.FOLLOWER))
        return [self.agent.http_address, *(it.settings.local_http for it in servers)]

    async def ask(self, request, body=None, *, at=None, token=MANAGEMENT, **headers):
        """Send a request such as "GET kv/a", by default to the agent. Return status and body."""
        method, path = request.split(" ", 1)
        path = path if path.startswith("/") else f"/v1/{path}"
        url = f"http://{at or self.agent.http_address}{path}"
        headers["X-Consul-Token"] = token
        async with self.http.request(method, url, json=body, headers=headers) as response:
            return response.status, await response.read()

    async def __call__(self, request, body=None, **options):
        """Send a request that must succeed, and return its JSON."""
        status, text = await self.ask(request, body, **options)
        assert status == 200, (request, status, text)
        return json.loads(text or "null")

    async def wait_days(self, days):
        """Let days pass."""
        await self.skip(*[STEP_S] * (days * DAY_S // STEP_S))

    async def skip(self, *steps_s):
        """Move the clocks, with some seconds of normal time after each step."""
        for step_s in steps_s:
            await eventually(self._is_log_quiet)
            await self._clock.skip(step_s)
            await asyncio.sleep(2.5)

    def _is_log_quiet(self):
        logs = [it.replica.status() for it in self.servers]
        indexes = {index for it in logs for index in (it.last_log_index, it.commit_index)}
        return len(indexes) == 1 or not self.with_role(Role.LEADER)

    @asynccontextmanager
    async def running_agent(self, node, token=MANAGEMENT, **settings):
        """Run an agent during a block. Its host then vanishes without leaving."""
        tokens = AclTokens(agent=token, dns=token)
        settings |= self._host(node) | {
            "join": tuple(f"https://127.0.0.1:{it.settings.https_port}" for it in self.servers),
            "tls": TlsSettings(ca_file=str(self.directory / "ca.pem")),
        }
        whole = AgentSettings(acl=AccessSettings(tokens=tokens), **settings)
        agent = AgentApp(whole, SystemClock(), Random(node))
        agent.follow(_reloader(whole))
        async with asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:
            stack.push_async_callback(agent.stop, leave=False)
            await agent.start(tasks)
            await eventually(lambda: agent.view.ready.is_set() and agent.local.lease.held)
            yield agent

    async def _run_server(self, parts):
        await run_server_process(replace(parts, ready=lambda: self.servers.append(parts)))

    async def _start_servers(self):
        for name, content in new_authority().items():
            (self.directory / name).write_bytes(content)
            (self.directory / name).chmod(0o600)
        ports = [free_port() for _ in range(3)]
        tokens = AclTokens(initial_management=MANAGEMENT, agent=MANAGEMENT, dns=MANAGEMENT)
        for number, port in enumerate(ports, start=1):
            settings = ServerSettings(
                **self._host(f"s{number}"),
                raft_port=port,
                https_port=free_port(),
                join=tuple(f"127.0.0.1:{each}" for each in ports),
                bootstrap_expect=3,
                authority_dir=str(self.directory),
                election_timeout_s=(3 * number * STEP_S, (3 * number + 1) * STEP_S),
                acl=AccessSettings(enabled=True, enforce=True, tokens=tokens),
                external_checks=ExternalCheckSettings(enabled=True),
            )
            self.spawn(run_server.run_server(settings, reloader=_reloader(settings)))
        await eventually(lambda: len(self.servers) == len(ports))
        while not self.with_role(Role.LEADER):
            await self.wait_days(4)

    def _host(self, node):
        ports = {"http_port": free_port(), "dns_port": free_port()}
        return {"node": node, "data_dir": str(self.directory / node), **ports}


def _reloader(settings):
    """Return a reloader, with which a process also watches its host."""
    return SettingsReloader(settings, lambda: settings)


async def _end(task):
    task.cancel()
    await asyncio.wait([task])


def _without_threads(monkeypatch):
    """Run jobs at once: one that lasted across a step would be a disk that hangs for days."""
    loop = asyncio.get_running_loop()

    async def run(job, arguments):
        return job(*arguments)

    monkeypatch.setattr(
        loop, "run_in_executor", lambda _, job, *rest: loop.create_task(run(job, rest))
    )
    monkeypatch.setattr(real_disk._Worker, "submit", real_disk._Worker._run_job)
    monkeypatch.setattr(recorder, "QUERY_S", 600)  # its thread stays, and runs in real time
    monkeypatch.setattr(os, "fsync", lambda _: None)
    monkeypatch.setattr(os, "fdatasync", lambda _: None, raising=False)


@asynccontextmanager
async def running_site(directory, clock, monkeypatch):
    """Run a site by the clock of the fixture `virtual_time`."""
    load = ssl.SSLContext.load_verify_locations

    def load_for_any_time(context, *arguments, **options):
        context.verify_flags |= _ANY_TIME
        load(context, *arguments, **options)

    _without_threads(monkeypatch)
    clock.jump_wall(SystemClock().wall() - clock.wall())
    monkeypatch.setattr(SystemClock, "wall", clock.wall)
    monkeypatch.setattr(ssl.SSLContext, "load_verify_locations", load_for_any_time)
    monkeypatch.setattr(gc, "freeze", lambda: None)  # frozen objects can't be listed
    monkeypatch.setattr(gc, "unfreeze", lambda: None)
    monkeypatch.setattr(gc, "set_threshold", lambda *_: None)
    async with asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:
        site = Site(directory, clock, tasks, stack)
        monkeypatch.setattr(run_server, "run_server_process", site._run_server)
        await site._start_servers()
        site.agent = await stack.enter_async_context(site.running_agent("a1"))
        site.http = await stack.enter_async_context(aiohttp.ClientSession())
        client = RegistryClient([site.agent.http_address], token=MANAGEMENT)
        site.client = await stack.enter_async_context(client)
        yield site
