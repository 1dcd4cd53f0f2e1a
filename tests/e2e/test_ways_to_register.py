"""Every way to register gives the same rows, on a host whose address is not loopback."""

import importlib.util
import json
import random
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from tests.cli.containers.engine import StandIn, described
from tests.e2e.test_host_addresses import Host
from tests.support.tools import find, unable
from tests.support.waiting import eventually, until

pytestmark = pytest.mark.full

ADDRESS, SECOND, ROUTER = "10.77.0.5", "10.77.0.6", "10.77.0.9"
#: `ROUTER` is in this network, and nobody responds there: as with NAT that does not loop back.
LINKS = f"""
ip link set lo up
ip link add eth0 type veth peer name eth1
ip addr add {ADDRESS}/24 dev eth0
ip addr add {SECOND}/24 dev eth0
ip addr add fd00::6/64 dev eth0 nodad
ip link set eth0 up
ip link set eth1 up
"""
RAFTREG = (sys.executable, "-m", "raftreg_cli.main")
PROGRAM = (sys.executable, "-m", "http.server", "--bind", "::")
WAYS = ("file", "route", "command with a file", "command", "run", "container")
#: Options and labels have no weights, and no sidecar: the sidecar registers itself.
WITH_DEFINITION = WAYS[:3]


@dataclass(frozen=True)
class Wanted:
    """A service, whichever way registers it. `upstream` is a local port; None: no sidecar."""

    name: str
    id: str
    port: int
    address: str = ""
    tags: tuple[str, ...] = ()
    meta: tuple[tuple[str, str], ...] = ()
    weight: int = 1
    has_http_check: bool = False
    upstream: int | None = None

    @property
    def target(self) -> str:
        """Host and port for its callers."""
        host = self.address or ADDRESS
        return f"[{host}]:{self.port}" if ":" in host else f"{host}:{self.port}"

    def definition(self) -> dict[str, Any]:
        """Return it in the form of files and of the route."""
        check = {"http": f"http://{self.target}/"} if self.has_http_check else {"tcp": self.target}
        body = {
            "name": self.name,
            "id": self.id,
            "port": self.port,
            "address": self.address,
            "tags": self.tags,
            "meta": dict(self.meta),
            "weights": {"passing": self.weight, "warning": 1},
            "check": check | {"interval": "1s"},
        }
        upstreams = [{"destination_name": "db", "local_bind_port": self.upstream}]
        sidecar = {"sidecar_service": {"proxy": {"upstreams": upstreams}}}
        return body | ({"connect": sidecar} if self.upstream else {})

    def options(self) -> list[str]:
        """Return it as options of `services register` and `run`."""
        return [
            *("--name", self.name, "--id", self.id, "--port", str(self.port), "--interval", "1s"),
            *(("--address", self.address) if self.address else ()),
            *(f"--tag={tag}" for tag in self.tags),
            *(f"--meta={key}={value}" for key, value in self.meta),
            *(("--check-http", f"http://{self.target}/") if self.has_http_check else ()),
        ]

    def container(self) -> dict[str, Any]:
        """Return it as a container."""
        labels = {
            "NAME": self.name,
            "ID": self.id,
            "TAGS": ",".join(tag.replace(",", "\\,") for tag in self.tags),
            "CHECK_HTTP": "/" if self.has_http_check else "",
            "CHECK_INTERVAL": "1s",
        } | {key.upper(): value for key, value in self.meta}
        ports = {"80/tcp": [(self.address or "0.0.0.0", self.port)]}
        return described(self.name, ports=ports, **{f"SERVICE_{k}": v for k, v in labels.items()})


def generated(seed: int) -> Wanted:
    """Return a service. Six seeds in a row have each address with and without a sidecar."""
    rng = random.Random(seed)
    name = f"{rng.choice(['api', 'Shop-Web', 'db_2'])}{seed}"
    pairs = [("version", "1.2"), ("zone", "east"), ("note", "a=b, ü")]
    return Wanted(
        name=name,
        id=rng.choice([name, f"{name}:1", f"pod/{name}"]),
        port=8080 + seed,
        address=("", SECOND, "fd00::6")[seed % 3],
        tags=tuple(rng.sample(["blue", "a,b", "rule=Path(`/x y`)", "ü"], rng.randint(1, 3))),
        meta=tuple(rng.sample(pairs, rng.randint(0, 3))),
        weight=rng.choice([1, 7]),
        has_http_check=rng.random() < 0.5,
        upstream=None if seed % 2 else 9100 + 10 * seed,
    )


class Site:
    """A host with a registry, whose processes end with the test."""

    def __init__(self, stack: ExitStack, folder: Path, engine: StandIn) -> None:
        self._stack, self._folder, self._engine = stack, folder, engine
        self.host = Host(stack, folder / "host", find("unshare"), "--net", "--map-root-user")
        self.host.configure(LINKS)
        self._definitions = folder / "definitions"
        self._definitions.mkdir()

    async def open(self, advertise: str = ADDRESS) -> None:
        """Start the registry and the registrar of containers."""
        self.host.start(
            "server",
            f"""server = true bootstrap = true advertise_addr = "{advertise}" lease_ttl_s = 60
            bind_addr = "{ADDRESS}" config_dir = "{self._definitions}" acl {{ open = true }}""",
        )
        await eventually(lambda: self.get("health/service/consul?passing"))
        self.start("env", f"DOCKER_HOST={self._engine.host}", *RAFTREG, "containers")

    def start(self, *command: str) -> subprocess.Popen[bytes]:
        """Start a process."""
        process = subprocess.Popen([*self.host.enter, *command], cwd=self._folder)
        self._stack.enter_context(process)
        self._stack.callback(process.terminate)
        return process

    async def get(self, path: str, *options: str) -> Any:
        """Return the JSON of a route."""
        return await self.host.get("127.0.0.1", path, *options)

    async def register(self, way: str, wanted: Wanted) -> None:
        """Register a service."""
        file = (self._definitions if way == "file" else self._folder) / f"{wanted.name}.json"
        file.write_text(json.dumps({"service": wanted.definition()}))
        if way == "route":
            await self.get("agent/service/register", "-XPUT", "-d", json.dumps(wanted.definition()))
        elif way == "container":
            self._engine.run(wanted.container())
        elif way == "run":
            self.start(*RAFTREG, "run", "--drain=0", *wanted.options(), "--", "sleep", "infinity")
        elif way == "file":
            await self.get("agent/reload", "-XPUT")
        else:
            words = wanted.options() if way == "command" else [str(file)]
            assert await self.host.output(*RAFTREG, "services", "register", *words)

    async def passing(self, kind: str, name: str) -> dict[str, Any]:
        """Wait for the passing entry of a service, or of its sidecar."""
        path = f"health/{kind}/{name}?passing"
        await until(path, lambda: self.get(path), limit_s=90)
        (entry,) = await self.get(path)
        return entry


@pytest.fixture
async def engine(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[StandIn]:
    engine = StandIn(tmp_path_factory.mktemp("e") / "s")
    await engine.start()
    yield engine
    await engine.stop()


@pytest.fixture
def site(tmp_path: Path, engine: StandIn) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(stack, tmp_path, engine)


def described_by(row: dict[str, Any]) -> tuple[Any, ...]:
    """Return what a sidecar shares with its service, without the marks of the registrar."""
    meta = {k: v for k, v in (row["Meta"] or {}).items() if not k.startswith("raftreg-")}
    return row["Address"], tuple(row["Tags"]), meta


async def verify(site: Site, way: str, wanted: Wanted) -> None:
    """Compare the rows of a service and of its sidecar with the wanted ones."""
    shared = (wanted.address, wanted.tags, dict(wanted.meta))
    entry = await site.passing("service", wanted.name)
    row = entry["Service"]
    assert described_by(row) == shared, way
    assert (row["Service"], row["ID"], row["Port"]) == (wanted.name, wanted.id, wanted.port), way
    assert row["Weights"] == {"Passing": wanted.weight, "Warning": 1}, way
    (check,) = (it for it in entry["Checks"] if it["CheckID"] == f"service:{wanted.id}")
    assert check["Type"] == ("http" if wanted.has_http_check else "tcp"), way
    # An implied check moves to the address at which the sidecar calls the program.
    targets = [wanted.target, *([f"127.0.0.1:{wanted.port}"] if wanted.upstream else [])]
    assert any(each in check["Output"] for each in targets), way
    if wanted.upstream:
        row = (await site.passing("connect", wanted.name))["Service"]
        assert described_by(row) == shared, way
        assert row["ID"] == f"{wanted.id}-sidecar-proxy", way
        assert (row["Service"], row["Kind"]) == (f"{wanted.name}-sidecar-proxy", "connect-proxy")
        assert row["Weights"] == {"Passing": 1, "Warning": 1}, way
        assert row["Proxy"]["DestinationServiceID"] == wanted.id, way
        assert row["Proxy"]["LocalServiceAddress"] == "127.0.0.1", way
        upstreams = [
            (it["DestinationName"], it["LocalBindPort"]) for it in row["Proxy"]["Upstreams"]
        ]
        assert upstreams == [("db", wanted.upstream)], way


@pytest.mark.timeout(600)
async def test_every_way_gives_the_same_rows(site: Site) -> None:
    await site.open()
    for seed in range(6):
        common, services, sidecars = generated(seed), {}, []
        site.start(*PROGRAM, str(common.port))
        for number, way in enumerate(WAYS):
            services[way] = wanted = replace(
                common,
                name=f"{common.name}-{number}",
                id=f"{common.id}-{number}",
                weight=common.weight if way in WITH_DEFINITION else 1,
                upstream=common.upstream and common.upstream + number,
            )
            await site.register(way, wanted)
            if wanted.upstream:
                own = () if way in WITH_DEFINITION else (f"--upstream=db:{wanted.upstream}",)
                sidecars.append(site.start(*RAFTREG, "proxy", "--service", wanted.name, *own))
        for way, wanted in services.items():
            await verify(site, way, wanted)
        for sidecar in sidecars:
            sidecar.kill()


@pytest.mark.parametrize("proxy", ["proxy", "envoy"])
async def test_the_shortest_definition_of_a_mesh_service_gets_calls(site: Site, proxy: str) -> None:
    """The caller's service is registered by its sidecar."""
    if proxy == "envoy" and not importlib.util.find_spec("envoy"):
        unable("Envoy has no wheel for this machine")
    await site.open()
    site.start(*PROGRAM, "8080")
    body = '{"name": "api", "port": 8080, "connect": {"sidecar_service": {}}}'
    await site.get("agent/service/register", "-XPUT", "-d", body)
    site.start(*RAFTREG, proxy, "--service", "api")
    site.start(*RAFTREG, "proxy", "--service=web", "--local-port=8080", "--upstream=api:9191")
    checks = (await site.passing("connect", "api"))["Checks"]
    assert any(f"{ADDRESS}:21000" in each["Output"] for each in checks)
    await eventually(lambda: site.host.output("curl", "-sf", "--noproxy", "*", "127.0.0.1:9191"))
    row = (await site.passing("service", "web"))["Service"]
    assert (row["ID"], row["Address"], row["Port"]) == ("web", "", 8080)


async def test_implied_checks_pass_behind_nat(site: Site) -> None:
    await site.open(advertise=ROUTER)
    site.start(*PROGRAM, "8080")
    for way in ("command", "run", "container"):
        await site.register(way, Wanted(way, way, 8080))
    body = '{"name": "api", "port": 8080, "connect": {"sidecar_service": {}}}'
    await site.get("agent/service/register", "-XPUT", "-d", body)
    site.start(*RAFTREG, "proxy", "--service", "api", "--bind", ADDRESS)
    for name in ("command", "run", "container", "api-sidecar-proxy"):
        checks = (await site.passing("service", name))["Checks"]
        assert any(f"{ADDRESS}:" in each["Output"] for each in checks), name


async def test_an_agent_names_the_node_that_has_the_registration(api, new_cluster) -> None:
    """As behind a load balancer, the heartbeat goes to another agent than the registration."""
    cluster = new_cluster(servers=1, agents=1)
    cluster.start()
    await api.settled(cluster)
    (server,), (agent,) = cluster.servers, cluster.agents
    await api.register(server, "web", ID="web-1", Check={"TTL": "1h", "Status": "passing"})
    await until("the instance in the copy", lambda: api.passing(agent, "web", "cached"))
    async with aiohttp.ClientSession() as http:
        for path in ("check/pass/service:web-1", "service/deregister/web-1"):
            async with http.put(f"{agent.url}/v1/agent/{path}") as response:
                assert response.status == 404
                assert f'another node, "{server.name}"' in await response.text()
