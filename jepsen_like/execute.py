"""Executes one run: validate the options, build the cluster, run, decide, write the report."""

import asyncio
import contextlib
import os
import platform
import shutil
import sys
from collections.abc import AsyncIterator, Mapping
from datetime import UTC, datetime
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any, Final

import msgspec
from rich.console import Console

from jepsen_like import report
from jepsen_like.checkers.resources import RESOURCES
from jepsen_like.checkers.verdict import Valid
from jepsen_like.decide import decide
from jepsen_like.environment.access import COMMON_RULES
from jepsen_like.environment.api import Need
from jepsen_like.environment.build import LocalEnvironment, Settings, build
from jepsen_like.environment.network import NetworkLost, second_address
from jepsen_like.environment.setup import NotReady
from jepsen_like.folder import Folder, NoRun, Results, Run
from jepsen_like.generator import child
from jepsen_like.http import Endpoint, HttpClient
from jepsen_like.interrupt import Interrupt
from jepsen_like.mesh import layout
from jepsen_like.nemeses import FAULTS
from jepsen_like.nemeses.combination import (
    FaultSelector,
    Unable,
    UnknownName,
    fault_selector,
    unknown,
)
from jepsen_like.nemeses.lasting import Lasting
from jepsen_like.progress import Progress, busy
from jepsen_like.runner import Plan, Runner
from jepsen_like.workloads import WORKLOADS
from jepsen_like.workloads.base import Workload

EXIT_VALID: Final = 0
EXIT_ANOMALY: Final = 1
EXIT_USAGE: Final = 2
EXIT_UNKNOWN: Final = 3
EXIT_SIGNAL: Final = 128  #: plus the signal number

#: People share the folder of a run. Backups hold the keys of the CAs.
_KEY_FILES: Final = shutil.ignore_patterns("backups", "*.pem")
_EXITS: Final = {
    Valid.TRUE: EXIT_VALID,
    Valid.FALSE: EXIT_ANOMALY,
    Valid.UNKNOWN: EXIT_UNKNOWN,
}


class Order(msgspec.Struct, frozen=True, kw_only=True):
    """Options of a run, as given on the command line.

    Attributes:
        workload, nemesis: Names, see `list`.
        out: Folder of the run.
        seed: Random seed.
        time_limit_s: Length of the load.
        rate: Operations per second, over all workers.
        concurrency: Number of workers.
        nodes: Number of servers.
        agents: Number of agents; None: as many as workload and nemesis need.
        plant: A known bug to switch on.
        options: Arguments of the workload's constructor.
        keep_data: Copy the servers' data into the folder at the end.
        quiet: Print the verdict only.
        root: Use network namespaces and faulty disks and clocks if this machine permits them.
        access_control: Set up by `raftreg init` and `join`; False: an open cluster, by hand.
    """

    workload: str
    nemesis: str
    out: Path
    seed: int
    time_limit_s: float = 120.0
    rate: float = 200.0
    concurrency: int = 10
    nodes: int = 5
    agents: int | None = None
    plant: str | None = None
    options: dict[str, Any] = {}
    keep_data: bool = False
    quiet: bool = False
    root: bool = True
    access_control: bool = True

    def arguments(self) -> list[str]:
        """Return the command line that repeats the run, after `python -m jepsen_like`."""
        optional: list[tuple[str, str | None]] = [
            ("--agents", None if self.agents is None else str(self.agents)),
            ("--plant", self.plant),
        ]
        flags = {
            "--keep-data": self.keep_data,
            "--quiet": self.quiet,
            "--no-root": not self.root,
            "--no-access-control": not self.access_control,
        }
        return [
            *("run", "--workload", self.workload, "--nemesis", self.nemesis),
            *("--time-limit", f"{self.time_limit_s:g}", "--rate", f"{self.rate:g}"),
            *("--concurrency", str(self.concurrency), "--nodes", str(self.nodes)),
            *("--seed", str(self.seed), "--out", str(self.out)),
            *(part for flag, text in optional if text is not None for part in (flag, text)),
            *(part for name in self.options for part in ("--option", self._option(name))),
            *(flag for flag, on in flags.items() if on),
        ]

    def _option(self, name: str) -> str:
        return f"{name}={msgspec.json.encode(self.options[name]).decode()}"


class Job(msgspec.Struct, frozen=True, kw_only=True):
    """A validated order: its names exist and the machine has the required capabilities.

    Attributes:
        order: The order.
        workload: Makes and invokes the operations.
        selector: Selects the faults to inject.
        needs: Capabilities that the environment must have.
        agents, spares: Number of hosts with an agent, and of servers that are not members yet.
    """

    order: Order
    workload: Workload
    selector: FaultSelector
    needs: frozenset[Need]
    agents: int
    spares: int


def workload_of(name: str, options: Mapping[str, Any]) -> Workload:
    """Create a workload by name.

    Raises:
        UnknownName: No workload has this name.
        Unable: The workload does not accept these options.
    """
    if name not in WORKLOADS:
        raise UnknownName(unknown("workload", name, WORKLOADS))
    try:
        return WORKLOADS[name](**options)
    except (TypeError, ValueError) as error:
        raise Unable(f"workload {name}: {error}") from error


def prepare(order: Order, lacks: Mapping[Need, str]) -> Job:
    """Validate an order; choose the faults and the number of hosts.

    Args:
        order: The order.
        lacks: Capabilities that the machine lacks, each with the reason.

    Raises:
        UnknownName: A workload, nemesis or bug that does not exist.
        Unable: The machine, or a cluster of this size, can't do it.
    """
    workload = workload_of(order.workload, order.options)
    if workload.access_control and not order.access_control:
        raise Unable(f"{order.workload} needs access control")
    _check_plant(order.plant)
    kinds = fault_selector(
        order.nemesis,
        FAULTS,
        lacks,
        child(order.seed, "menu"),
        agents=_agents(order),
        mesh=workload.mesh,
        east=workload.east,
    )
    if order.nodes < 3 and any(isinstance(fault, Lasting) for fault in kinds.faults):
        raise Unable(f"{order.nemesis} has lasting faults, which need 3 servers or more")
    wanted = [workload.agents, *(fault.agents for fault in kinds.faults)]
    agents = order.agents if order.agents is not None else max(wanted)
    if agents < max(wanted):
        raise Unable(f"{order.workload} under {order.nemesis} needs {max(wanted)} agents or more")
    return Job(
        order=order,
        workload=workload,
        selector=kinds,
        needs=frozenset(need for fault in kinds.faults for need in fault.needs),
        agents=agents,
        spares=max((fault.spares for fault in kinds.faults), default=0),
    )


def _agents(order: Order) -> int:
    """Return the number of agents when the nemesis needs none."""
    return order.agents if order.agents is not None else WORKLOADS[order.workload].agents


def _check_plant(name: str | None) -> None:
    if name is None:
        return
    from jepsen_like.planted import BUGS  # noqa: PLC0415  # most runs need no planted bug

    if name not in BUGS:
        raise UnknownName(unknown("planted bug", name, BUGS))


def run_order(job: Job, capabilities: Mapping[Need, str], console: Console) -> int:
    """Execute a run, decide and write the report; return the exit code.

    Args:
        job: The validated order.
        capabilities: Capabilities that the machine lacks, for run.json.
        console: Gets progress and verdict.

    Raises:
        NoRun: The folder can't be used.
    """
    order = job.order
    folder = Folder(order.out)
    folder.make()
    shown = None if order.quiet else console
    progress = Progress(shown, f"{order.workload} x {order.nemesis}", order.time_limit_s)
    try:
        number = asyncio.run(_run_in_environment(job, capabilities, folder, progress))
    except (NotReady, NetworkLost) as error:
        console.print(f"the cluster did not come up: {error}", style="red", markup=False)
        number = 0
    results = check_folder(folder, shown)
    print_results(results, folder, console)
    return EXIT_SIGNAL + number if number else exit_code(results)


async def _run_in_environment(
    job: Job, capabilities: Mapping[Need, str], folder: Folder, progress: Progress
) -> int:
    """Build the environment and run; return the number of the signal that ended the run early, or
    0.
    """
    task = asyncio.current_task()
    assert task is not None
    interrupt = Interrupt(lambda _: task.cancel())
    with interrupt.listen():
        try:
            folder.write_run(_record(job, capabilities))
            progress.say(f"{folder.path}: building {job.order.nodes} servers, {job.agents} agents")
            async with _environment(job, folder) as environment:
                folder.write_run(_record(job, capabilities, environment))
                await _run(job, environment, folder, progress, interrupt)
                await _stop_hosts(environment, job, folder, orderly=not interrupt.number)
        except asyncio.CancelledError:
            if not interrupt.number:
                raise
    return interrupt.number


@contextlib.asynccontextmanager
async def _environment(job: Job, folder: Folder) -> AsyncIterator[LocalEnvironment]:
    """Build the environment of a run, and give it while a block runs."""
    order = job.order
    more: dict[str, Any] = {}
    if order.plant is not None:
        more["command_prefix"] = (sys.executable, "-m", "jepsen_like.planted", order.plant, "--")
    settings = Settings.of_needs(
        job.needs,
        logs=folder.logs,
        servers=order.nodes,
        spares=job.spares,
        agents=job.agents,
        mesh=job.workload.mesh,
        east=job.workload.east,
        client_rules=COMMON_RULES + job.workload.rules if order.access_control else None,
        loopback=not order.root,
        seed=order.seed,
        **more,
    )
    async with build(settings) as environment:
        yield environment


async def _run(
    job: Job,
    environment: LocalEnvironment,
    folder: Folder,
    progress: Progress,
    interrupt: Interrupt,
) -> None:
    """Run the workload under its faults. The history is written to the folder."""
    order = job.order
    plan = Plan(
        workload=job.workload,
        selector=job.selector,
        seed=order.seed,
        time_limit_s=order.time_limit_s,
        rate=order.rate,
        concurrency=order.concurrency,
    )
    endpoints = _Endpoints(environment)
    if job.workload.mesh or job.workload.east:
        agents = [host.name for host in environment.agents]
        remote = [host.name for host in environment.east.agents] if environment.east else []
        client_endpoints = layout.client_endpoints(environment.addresses, agents, remote)
        endpoints |= {name: Endpoint(*place) for name, place in client_endpoints.items()}
    async with HttpClient(endpoints) as client:
        await Runner(plan, environment, client, folder, progress, interrupt).run()


class _Endpoints(dict[str, Endpoint]):
    """Endpoints by name. A server or agent is called at the second of its present addresses."""

    def __init__(self, environment: LocalEnvironment) -> None:
        self._environment = environment

    def __missing__(self, name: str) -> Endpoint:
        address = second_address(self._environment.host(name).address)
        return Endpoint(address, token=self._environment.client_token)


async def _stop_hosts(
    environment: LocalEnvironment, job: Job, folder: Folder, *, orderly: bool
) -> None:
    """Stop the processes, with SIGTERM if `orderly`; copy the servers' data if the order asks for
    it.
    """
    hosts = environment.hosts
    if orderly:
        await asyncio.gather(*(host.stop() for host in hosts))
    if not job.order.keep_data:
        return
    await asyncio.gather(*(host.kill() for host in hosts))
    for host in environment.servers:
        if host.data_dir.is_dir():
            target = folder.path / "data" / host.name
            await asyncio.to_thread(shutil.copytree, host.data_dir, target, ignore=_KEY_FILES)


def check_folder(folder: Folder, console: Console | None) -> Results:
    """Decide from the folder alone; write results.json and the report.

    Raises:
        NoRun: It is not the folder of a run.
    """
    run = folder.read_run()
    try:
        workload = workload_of(run.workload, run.options)
    except (UnknownName, Unable) as error:
        raise NoRun(f"{folder.run_json}: {error}") from error
    with busy(console, "checking the history"):
        results = decide(folder, run, workload.checker())
    folder.write_results(results)
    with busy(console, "writing the report"):
        try:
            report.write(folder.path)
        except Exception as error:  # noqa: BLE001  # the verdict is valid without the page
            Console(stderr=True).print(f"no report: {type(error).__name__}: {error}", markup=False)
    return results


def exit_code(results: Results) -> int:
    """Return the exit code for the verdict."""
    return _EXITS[results.valid]


def print_results(results: Results, folder: Folder, console: Console) -> None:
    """Print the verdict in a few lines."""
    style = {Valid.TRUE: "green", Valid.FALSE: "bold red", Valid.UNKNOWN: "bold yellow"}
    word = {Valid.TRUE: "valid", Valid.FALSE: "ANOMALY", Valid.UNKNOWN: "UNKNOWN"}
    verdict = f"{word[results.valid]}: {results.why}"
    console.print(verdict, style=style[results.valid], markup=False, soft_wrap=True)
    faults = ", ".join(f"{name} {row.acted}/{row.injected}" for name, row in results.faults.items())
    console.print(
        f"{results.operations} operations: {results.acknowledged} ok, {results.failed} failed, "
        f"{results.unknown} unknown; faults that acted: {faults or 'none'}",
        markup=False,
        highlight=False,
        soft_wrap=True,
    )
    for used in (each.figures for each in results.verdicts if each.checker == RESOURCES):
        console.print(", ".join(f"{name} {value:,}" for name, value in used.items()), markup=False)
    console.print(f"{folder.report}", markup=False, highlight=False, soft_wrap=True)


def _record(
    job: Job, lacks: Mapping[Need, str], environment: LocalEnvironment | None = None
) -> Run:
    """Return the description of the run for its folder.

    The description is written first without an environment.
    """
    order = job.order
    return Run(
        workload=order.workload,
        nemesis=order.nemesis,
        time_limit_s=order.time_limit_s,
        rate=order.rate,
        concurrency=order.concurrency,
        nodes=order.nodes,
        agents=job.agents,
        seed=order.seed,
        started=datetime.now(UTC).isoformat(timespec="seconds"),
        command=["python", "-m", "jepsen_like", *order.arguments()],
        plant=order.plant,
        environment="loopback"
        if environment is None or environment.network is None
        else "namespaces",
        hosts={} if environment is None else environment.addresses,
        capabilities={need.value: lacks.get(need, "") for need in Need},
        versions=_versions(),
        options=order.options,
    )


def _versions() -> dict[str, str]:
    found = {"python": platform.python_version(), "kernel": platform.release()}
    for name in ("raftreg", "pysyncobj", "aiohttp", "uvloop"):
        with contextlib.suppress(PackageNotFoundError):
            found[name] = version(name)
    found["cores"] = str(os.cpu_count() or 0)
    return found
