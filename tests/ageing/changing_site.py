"""A site whose processes restart, with usual elections, and the commands of its operator."""

import asyncio
import re
import shlex
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from itertools import count
from random import Random

from click.testing import CliRunner

from raftreg.config import ServerSettings
from raftreg.raft.api import Role
from raftreg.runtime.clock import new_id
from raftreg.schema.access.joining import parse_word
from raftreg_cli.main import cli
from raftreg_cli.processes import run_server
from tests.ageing import site as sites
from tests.server.access_rig import MANAGEMENT
from tests.support.waiting import eventually


class ChangingSite(sites.Site):
    """See `Site`. A step of the clocks may cause an election."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.clock = self._clock
        self._running = {}

    @property
    def state(self):
        """The newest state of a server."""
        return max((it.machine.state for it in self.servers), key=lambda state: state.index)

    async def _run_server(self, parts):
        end = asyncio.Future()
        self._running[parts.settings.node] = end, asyncio.current_task()
        await super()._run_server(replace(parts, failed=lambda: end))

    async def ask(self, request, body=None, *, at=None, **options):
        """Send a request, by default to the oldest server."""
        at = at or self.servers[0].settings.local_http
        return await super().ask(request, body, at=at, **options)

    async def wait_days(self, days):
        """Let days pass in one step, once there is a leader."""
        await self.leader()
        await self.clock.skip(days * sites.DAY_S)
        await asyncio.sleep(2.5)

    async def leader(self):
        """Wait for a leader, and return it."""
        await eventually(lambda: self.with_role(Role.LEADER))
        return self.with_role(Role.LEADER)

    async def stop(self, server):
        """End a server."""
        self.servers = [it for it in self.servers if it is not server]
        end, task = self._running.pop(server.settings.node)
        end.set_result(None)
        await task

    async def start(self, *settings):
        """Start servers."""
        wanted = len(self.servers) + len(settings)
        for each in settings:
            self.spawn(run_server.run_server(each))
        await eventually(lambda: len(self.servers) == wanted)
        await self.leader()

    async def restart(self, *servers, down_s=0):
        """Restart servers together."""
        await asyncio.gather(*map(self.stop, servers))
        self.clock.advance(down_s)
        await self.start(*(it.settings for it in servers))

    async def scope(self):
        """Return a stack for things that may end before the site."""
        return await self.stack.enter_async_context(AsyncExitStack())

    async def join(self, node, **terms):
        """Use a new invitation, and return the secret of the host or person."""
        word, token = parse_word((await self("PUT acl/invitations", terms))["Invitation"]), new_id()
        await self("PUT acl/join", {"Secret": word.secret.hex(), "Node": node, "Token": token})
        return token

    async def problems(self, code):
        """Return the problems of `raftreg status` that have a code."""
        return [it for it in (await self("GET problems"))["Problems"] if it["Code"] == code]

    async def command(self, line, code=0):
        """Run a command of raftreg that must have an exit code, and return its output."""
        address = self.servers[0].settings.local_http
        runner = CliRunner(env={"RAFTREG_HTTP_ADDR": address, "RAFTREG_HTTP_TOKEN": MANAGEMENT})
        with ThreadPoolExecutor(1) as thread:
            job = thread.submit(runner.invoke, cli, shlex.split(line))
            while not wait([job], 0.005).done:  # noqa: ASYNC110 - virtual time must not run ahead
                await asyncio.sleep(0.002)
        result = job.result()
        assert result.exit_code == code, (line, result.output, result.exception)
        return result.output

    async def follow_remedy(self, problem):
        """Run the command that a problem names."""
        await self.command(re.search(r"`sudo raftreg (.+?)`", problem["Remedy"])[1])


@asynccontextmanager
async def changing_site(directory, clock, monkeypatch, more=lambda _node: {}):
    """Run a site. `more` returns further settings of a server."""

    def settings(*, election_timeout_s, **given):
        return ServerSettings(**given, **more(given["node"]))

    starts = count()  # with its former seed, a restarted agent would repeat request ids
    monkeypatch.setattr(sites, "Random", lambda node: Random(f"{node} {next(starts)}"))
    monkeypatch.setattr(sites, "Site", ChangingSite)
    monkeypatch.setattr(sites, "ServerSettings", settings)
    async with sites.running_site(directory, clock, monkeypatch) as site:
        yield site
