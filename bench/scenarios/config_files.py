"""Times whole runs of `raftreg config write` and `config export` with a file for each entry."""

import asyncio
import os
import statistics
import time
from collections import defaultdict
from pathlib import Path

import msgspec

from bench.cluster import Cluster, cluster
from bench.failure import BenchFailure
from bench.measurement import RunSettings
from bench.report import Goal, Row
from bench.scenarios.commands import SCRIPT, children_s
from bench.systems import Raftreg
from raftreg.core.config.entries import OPERATIONS_MAX

PLAN_S_MAX = 1.0
#: For ten times as many entries.
GROWTH_MAX = 12.0
_WRITE = ("write", "--owner", "platform", "--prune")
_PLANS = "all new", "nothing differs, exported", "nothing differs", "a tenth differs"
#: The entries of a service, as people write them. `$` stands for its name, and `#` for a number.
_FILES = {
    "defaults.toml": 'Kind = "service-defaults"\nName = "$"\nProtocol = "http"\n'
    'LocalRequestTimeoutMs = #000\n[Meta]\nteam = "shop"\n',
    "intentions.hcl": 'Kind = "service-intentions"\nName = "$"\nSources = [\n'
    '  { Name = "web", Action = "allow" },\n  { Name = "job-#", Action = "deny" },\n'
    '  { Name = "admin", Permissions = [{ Action = "allow", HTTP { PathPrefix = "/a" } }] },\n]\n',
    "resolver.hcl": 'Kind = "service-resolver"\nName = "$"\nConnectTimeout = "#s"\nSubsets = {\n'
    '  v1 = { Filter = "Service.Meta.version == v1" }\n'
    '  v2 = { Filter = "Service.Meta.version == v2" }\n}\n',
    "router.toml": 'Kind = "service-router"\nName = "$"\n[[Routes]]\n'
    'Match.HTTP.PathPrefix = "/beta"\nDestination = { ServiceSubset = "v2", NumRetries = # }\n',
}

type Times = defaultdict[str, list[tuple[float, float]]]


async def run(settings: RunSettings) -> list[Row]:
    """Measure two sizes, each on three new servers."""
    if settings.earlier:
        settings.say("left out: it compares with no other commit")
        return []
    size = 40 if settings.quick else 1_000
    (few, first), (many, second) = [await _measure(settings, each) for each in (size, size * 10)]
    rows = []
    for case in few:
        grown = Goal(GROWTH_MAX * statistics.median(wall_s for wall_s, _ in few[case]))
        for count, times, goal in ((size, few, Goal(PLAN_S_MAX)), (size * 10, many, grown)):
            wall_s, cpu_s = zip(*times[case], strict=True)
            name = f"plan of {count:,} entries, {case}"
            row = Row(
                name=f"config files: {name if case in _PLANS else f'{case} {count:,} entries'}",
                unit="s",
                samples=list(wall_s),
                goal=goal if case in _PLANS else None,
                note=f"CPU time of the command: {statistics.median(cpu_s):.2f} s",
            )
            rows.append(row)
    return [*rows, Row(name="config files: elections", unit="", samples=[first + second])]


async def _measure(settings: RunSettings, size: int) -> tuple[Times, int]:
    """Return the wall and CPU seconds of each case, and the number of elections."""
    settings.say(f"{size:,} entries in files")
    times: Times = defaultdict(list)
    async with cluster(settings.directory) as servers:
        term, folder = await _term(servers), servers.layout.directory
        parts = write_files(folder / "mesh", size)
        write_files(folder / "changed", size, changed_every=10)
        plan, repeats = (*_WRITE, "--check"), range(settings.repeats)
        await _time(servers, "write", "--check", parts[0])  # fills the cache of byte code
        code = 2 if size > OPERATIONS_MAX else 0  # after the plan is printed
        times["all new"] = [await _time(servers, *plan, "mesh", code=code) for _ in repeats]
        times["write, 1,000 at a time, of"] = [
            await _time(servers, *_WRITE[:3], each) for each in parts
        ]
        times["export of"] = [await _time(servers, "export", f"export-{n}") for n in repeats]
        for case, name in zip(_PLANS[1:], ("export-0", "mesh", "changed"), strict=True):
            code = int(name == "changed")
            words = *plan, "--exit-code", name
            times[case] = [await _time(servers, *words, code=code) for _ in repeats]
        return times, await _term(servers) - term


def write_files(folder: Path, size: int, changed_every: int = 0) -> list[str]:
    """Write the files of a mesh; return its subfolders, which have 1,000 entries each."""
    for service in range(size // len(_FILES)):
        part = folder / f"team-{service * len(_FILES) // 1_000}"
        part.mkdir(parents=True, exist_ok=True)
        number = "2" if changed_every and service % changed_every == 0 else "5"
        for name, text in _FILES.items():
            content = text.replace("$", f"svc-{service}").replace("#", number)
            (part / f"svc-{service}-{name}").write_text(content)
    return sorted(map(str, folder.iterdir()))


async def _time(servers: Cluster, *words: str, code: int = 0) -> tuple[float, float]:
    """Run `raftreg config` at a follower; return its wall and CPU seconds.

    Raises:
        BenchFailure: It has another exit code.
    """
    leader = await servers.leader()
    follower = next(host for name, host in servers.servers.items() if name != leader)
    env = {k: v for k, v in os.environ.items() if not k.startswith(("RAFTREG_", "CONSUL_"))}
    env |= {"RAFTREG_HTTP_ADDR": follower.http, "RAFTREG_DIR": os.devnull}
    start_s, before_s = time.perf_counter(), children_s()
    process = await asyncio.create_subprocess_exec(
        *(*Raftreg().python, *SCRIPT, "config", *words),
        cwd=servers.layout.directory,
        env=env | {"PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": "cache"},
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    output, _ = await process.communicate()
    if process.returncode != code:
        raise BenchFailure(f"{' '.join(words)}: {output[-1_000:].decode(errors='replace')}")
    return time.perf_counter() - start_s, children_s() - before_s


async def _term(servers: Cluster) -> int:
    leader = servers.host(await servers.leader())
    _, body, _ = await servers.get(leader, "/v1/operator/autopilot/health")
    return int(max(each["LastTerm"] for each in msgspec.json.decode(body)["Servers"]))
