"""Clients that work on a cluster during a test: a writer, readers, and holders of locks."""

from __future__ import annotations

import json
import shutil
from dataclasses import dataclass
from pathlib import Path

from tests.hosts.rig import Host
from tests.support.waiting import until

#: A service that is healthy while its agent runs its check.
WEB = {
    "service": {"name": "web", "port": 8080, "check": {"tcp": "127.0.0.1:8080", "interval": "2s"}}
}
_REQUESTS_MIN = 5


@dataclass(frozen=True)
class Request:
    """A request of `client.py`, which has a result or an error."""

    began_s: float
    took_s: float
    result: object = None
    error: str = ""


class Client:
    """A running `client.py`."""

    def __init__(self, host: Host, kind: str) -> None:
        self.name = f"{kind} on {host.name}"
        self.file = host.logs / f"client-{kind}"

    @classmethod
    async def start(cls, host: Host, kind: str, token: str = "") -> Client:
        """Start a client, and wait until it works."""
        client = cls(host, kind)
        shutil.copy(Path(__file__).with_name("client.py"), host.path("/tmp"))
        with client.file.open("w") as output:
            await host.start(f"exec python3 /tmp/client.py {kind} {token}", stdout=output)
        await client.works()
        return client

    def requests(self) -> list[Request]:
        """Return all requests that have ended."""
        return [Request(**json.loads(line)) for line in self.file.read_text().split("\n")[:-1]]

    def results(self) -> list[object]:
        """Return the results of the requests that succeeded."""
        return [each.result for each in self.requests() if not each.error]

    def errors(self) -> list[str]:
        """Return the errors of the requests that failed."""
        return [each.error for each in self.requests() if each.error]

    async def works(self) -> None:
        """Wait until some further requests in a row have succeeded."""
        before = len(self.requests())

        async def succeed() -> bool:
            last = self.requests()[before:][-_REQUESTS_MIN:]
            assert [each.error for each in last] == [""] * _REQUESTS_MIN, last
            return True

        await until(self.name, succeed, limit_s=90, poll_s=0.2)

    def __str__(self) -> str:
        requests = self.requests()
        longest_s = max(each.took_s for each in requests)
        failed = len(self.errors())
        return f"{self.name}: {len(requests)} requests, {failed} failed, longest {longest_s:.2f} s"


class Holder:
    """A running `raftreg lock`, which ends when it loses its lock."""

    @classmethod
    async def start(cls, host: Host, token: str) -> Holder:
        """Start the command, and wait until it holds the lock with the name of its host."""
        holder = cls()
        holder.host, holder.file = host, host.logs / "holder"
        program = "sh -c 'echo held; exec sleep infinity'"
        with holder.file.open("w") as output:
            holder.process = await host.start(
                f"RAFTREG_HTTP_TOKEN={token} exec raftreg lock {host.name} -- {program}",
                stdout=output,
            )
        await until(f"the lock of {host.name}", holder._holds)
        return holder

    async def _holds(self) -> bool:
        assert "held\n" in self.file.read_text(), self.file.read_text()
        return True
