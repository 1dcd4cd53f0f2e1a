"""What uses a cluster during a test: a service, a writer, readers, and holders of locks."""

import asyncio
import json
import shutil
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.hosts.cluster import Cluster, is_server, secret_in
from tests.hosts.rig import Host
from tests.hosts.software import PYTHON
from tests.support.waiting import until

LOOKUPS = ("http", "cached", "dns")
_WEB = {"name": "web", "port": 8080, "check": {"tcp": "127.0.0.1:8080", "interval": "2s"}}
_WEB_UNIT = """
[Service]
ExecStart=/usr/bin/python3 -m http.server --directory /var/tmp 8080
[Install]
WantedBy=multi-user.target
"""
_RULES = 'key_prefix "" { policy = "write" } session_prefix "" { policy = "write" }'
_IN_A_ROW = 5


@dataclass(frozen=True)
class Request:
    """A request of `client.py`, with a result or an error. Its times are those of `now_s`."""

    host: str
    kind: str
    began_s: float
    ended_s: float
    result: object = None
    error: str = ""


def now_s() -> float:
    """Return the time of the monotonic clock, which all hosts share."""
    return asyncio.get_running_loop().time()


class Load:
    """The programs on the hosts of a cluster. `str` gives their figures."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._token = "none"
        self._instances: list[str] = []
        self._clients: list[Host] = []
        self._holders: dict[Host, asyncio.subprocess.Process] = {}

    async def start(
        self, hosts: Sequence[Host], silent: Sequence[Host] = (), raftreg: str = "sudo raftreg"
    ) -> None:
        """Let each of some hosts serve `web`, hold a lock, write keys, and look `web` up.

        Args:
            hosts: The hosts.
            silent: Further hosts that only serve and hold a lock.
            raftreg: The command that has a management token on `server-1`; "" without access
                control.
        """
        server = self._cluster["server-1"]
        if raftreg:
            await server.run(f"{raftreg} acl policy create load --rules '{_RULES}'")
            created = await server.run(f"{raftreg} acl token create --policy load --json")
            self._token = secret_in(created)
        self._instances = sorted(host.name for host in (*hosts, *silent))
        await asyncio.gather(*map(self._serve, (*hosts, *silent)))
        await asyncio.gather(*map(self._hold, (*hosts, *silent)))
        for host in hosts:
            await self.start_client(host, "write", *LOOKUPS)
        await self.works()

    async def start_client(self, host: Host, *kinds: str) -> None:
        """Start `client.py` on a host."""
        shutil.copy(Path(__file__).with_name("client.py"), host.home)
        with (host.logs / "requests").open("a") as output:
            await host.start(
                f"exec {PYTHON} client.py {self._token} {' '.join(kinds)}", stdout=output
            )
        self._clients += [host] * (host not in self._clients)

    def requests(self, *kinds: str) -> list[Request]:
        """Return the requests of these kinds that have ended."""
        found = (
            Request(host.name, **json.loads(line))
            for host in self._clients
            for line in (host.logs / "requests").read_text().split("\n")[:-1]
        )
        return [each for each in found if each.kind in kinds]

    def faults(self, *kinds: str) -> list[Request]:
        """Return the requests that failed, and the look-ups that lacked an instance."""
        return [each for each in self.requests(*kinds) if self._is_fault(each)]

    async def works(self) -> None:
        """Wait until each client has had no fault in some new requests of each kind."""
        since_s = now_s()

        async def is_well() -> bool:
            for kind in ("write", *LOOKUPS):
                new = [each for each in self.requests(kind) if each.began_s > since_s]
                for name in (host.name for host in self._clients):
                    last = [each for each in new if each.host == name][-_IN_A_ROW:]
                    assert len(last) == _IN_A_ROW, f"{kind} on {name} waits"
                    assert not any(map(self._is_fault, last)), last
            return True

        await until("all clients work", is_well, limit_s=90, poll_s=0.5)

    async def lost_writes(self) -> list[Request]:
        """Return the acknowledged writes that the cluster does not have."""
        acknowledged = [each for each in self.requests("write") if not each.error]
        url = "http://127.0.0.1:8500/v1/kv/written/?keys&consistent"
        curl = f"curl --silent --fail -H 'X-Consul-Token: {self._token}' '{url}'"
        present = set(json.loads(await self._cluster["host-1"].until(curl)))
        return [each for each in acknowledged if each.result not in present]

    async def lost_locks(self) -> list[str]:
        """Return the hosts whose holder has ended, or whose lock is free."""
        lost = []
        for host, holder in self._holders.items():
            url = f"http://127.0.0.1:8500/v1/kv/{host.name}/.lock?consistent"
            curl = f"curl --silent -H 'X-Consul-Token: {self._token}' '{url}'"
            entry = await self._cluster["host-1"].run(curl)
            if holder.returncode is not None or '"Session"' not in entry:
                lost.append(host.name)
        return lost

    async def holders_end(self) -> None:
        """Wait until each holder has learnt that it has lost its lock."""
        for holder in self._holders.values():
            assert await holder.wait() != 0

    def __str__(self) -> str:
        lines = []
        for kind in ("write", *LOOKUPS):
            requests, faults = self.requests(kind), self.faults(kind)
            longest_s = max((each.ended_s - each.began_s for each in requests), default=0)
            lines.append(
                f"{kind}: {len(requests)}, {len(faults)} faults, longest {longest_s:.2f} s"
            )
            causes = Counter(f"{each.host}: {each.error[:150] or each.result}" for each in faults)
            lines += [f"  {count} on {cause}" for cause, count in causes.most_common(8)]
        return "\n".join(lines)

    def _is_fault(self, request: Request) -> bool:
        return bool(request.error) or (
            request.kind in LOOKUPS and request.result != self._instances
        )

    async def _serve(self, host: Host) -> None:
        host.path("/etc/systemd/system/web.service").write_text(_WEB_UNIT)
        host.path("/etc/raftreg/services/web.json").write_text(json.dumps({"service": _WEB}))
        await host.run(f"sudo systemctl enable --now web && sudo systemctl reload {unit(host)}")
        count = len(self._instances)
        dig = "dig @127.0.0.1 -p 8600 +short web.service.consul SRV"
        await host.until(f"[ $({dig} | grep -c 8080) = {count} ]")

    async def _hold(self, host: Host) -> None:
        """Run `raftreg lock`, which ends when it loses its lock. Its TTL suits a busy machine."""
        program = "sh -c 'echo held; exec sleep infinity'"
        command = f"raftreg lock --ttl 2m {host.name} -- {program}"
        with (host.logs / "holder.log").open("w") as output:
            self._holders[host] = await host.start(
                f"RAFTREG_HTTP_TOKEN={self._token} exec {command}", stdout=output
            )
        await host.until("grep held /var/log/holder.log")


def unit(host: Host) -> str:
    """Return the name of the unit of a host."""
    return "raftreg-server" if is_server(host.name) else "raftreg-agent"
