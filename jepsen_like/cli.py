"""The command line: `python -m jepsen_like run|check|judge|matrix|list|prove|figures`."""

import sys
from datetime import UTC, datetime
from pathlib import Path
from random import SystemRandom
from typing import Any, Final

import click
import msgspec
from rich.console import Console
from rich.table import Table

from jepsen_like import execute
from jepsen_like.environment import sandbox
from jepsen_like.environment.api import Need
from jepsen_like.environment.capabilities import capabilities, loopback_only
from jepsen_like.execute import Order
from jepsen_like.folder import Folder, NoRun
from jepsen_like.matrix import Matrix, choose, omissions
from jepsen_like.nemeses import FAULTS
from jepsen_like.nemeses.combination import MIXED, NONE, Unable, UnknownName, missing
from jepsen_like.sections import NoSection
from jepsen_like.workloads import WORKLOADS

_RESULTS: Final = Path("jepsen-results")
_SEED_MAX: Final = 2**32
_EXITS: Final = """\b
Exit codes:
  0    valid: no anomaly, and every required fault is proved to have taken effect
  1    an anomaly
  2    usage: unknown name, or this machine lacks a capability
  3    unknown: the history decides nothing, a fault never took effect, or runs were omitted
  130  interrupted (143 by SIGTERM); the folder holds the history up to that moment
"""


class Options(click.ParamType):  # type: ignore[type-arg]  # generic in its stubs only
    """Command-line value NAME=JSON; text that is not valid JSON is taken as a string."""

    name = "name=json"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[str, Any]:
        """Split the value into name and decoded JSON; fail when the name is missing."""
        name, sign, text = str(value).partition("=")
        if not name.isidentifier() or not sign:
            self.fail(f"{value!r} is not NAME=VALUE", param, ctx)
        try:
            return name, msgspec.json.decode(text)
        except msgspec.DecodeError:
            return name, text


@click.group(epilog=_EXITS, context_settings={"help_option_names": ["-h", "--help"]})
def cli() -> None:
    """Run a real raftreg cluster under faults and check what its clients saw."""


@cli.command(epilog=_EXITS)
@click.option("--workload", required=True, help="Operations of the clients; see `list`.")
@click.option(
    "--nemesis",
    required=True,
    help="Fault to inject, several as a+b, `mixed` or `none`; see `list`.",
)
@click.option(
    "--time-limit",
    type=click.FloatRange(1, 86_400),
    default=120,
    show_default=True,
    help="Duration of the load, in seconds.",
)
@click.option(
    "--rate",
    type=click.FloatRange(0.1, 100_000),
    default=200,
    show_default=True,
    help="Operations per second, over all workers.",
)
@click.option("--concurrency", type=click.IntRange(1, 1000), default=10, show_default=True)
@click.option(
    "--nodes", type=click.IntRange(1, 15), default=5, show_default=True, help="Number of servers."
)
@click.option("--seed", type=click.IntRange(0, _SEED_MAX), help="Random seed.")
@click.option(
    "--agents",
    type=click.IntRange(0, 100),
    help="Number of agents. Default: as many as workload and nemesis need.",
)
@click.option(
    "--out",
    type=click.Path(file_okay=False, path_type=Path),
    help="Output folder.  [default: jepsen-results/WORKLOAD-NEMESIS-SEED-DATE]",
)
@click.option(
    "--option",
    "options",
    type=Options(),
    multiple=True,
    help="Argument of the workload; repeatable.",
)
@click.option("--plant", hidden=True, help="Known bug to switch on.")
@click.option("--keep-data", is_flag=True, help="Keep the servers' data directories.")
@click.option("--quiet", is_flag=True, help="Print the verdict only.")
@click.option(
    "--no-root",
    is_flag=True,
    envvar="JEPSEN_LIKE_NO_ROOT",
    help="Use loopback addresses and process faults only, even as root.",
)
@click.option(
    "--access-control/--no-access-control",
    default=True,
    show_default=True,
    help="Set up by `raftreg init` and `join`, with tokens and TLS; or an open cluster by flags.",
)
def run(
    seed: int | None,
    out: Path | None,
    options: tuple[tuple[str, Any], ...],
    no_root: bool,
    time_limit: float,
    **rest: Any,
) -> None:
    """Run a workload under a nemesis and check the history."""
    seed = SystemRandom().randrange(_SEED_MAX) if seed is None else seed
    order = Order(
        seed=seed,
        out=(out or _default_folder(rest["workload"], rest["nemesis"], seed)).absolute(),
        options=dict(options),
        root=not no_root,
        time_limit_s=time_limit,
        **rest,
    )
    sys.exit(_run(order, Console(stderr=False)))


def _run(order: Order, console: Console) -> int:
    """Execute a run, in the sandbox if the machine allows one. Return the exit code."""
    lacks = _lacks(order.root)
    try:
        job = execute.prepare(order, lacks)
        if Need.NETWORK not in lacks and not sandbox.inside():
            return sandbox.enter([sys.executable, "-m", "jepsen_like", *order.arguments()])
        if Need.NETWORK in lacks and not order.quiet:
            console.print(f"hosts share the loopback: {lacks[Need.NETWORK]}", style="yellow")
        return execute.run_order(job, lacks, console)
    except (UnknownName, Unable, NoRun) as error:
        raise click.UsageError(str(error)) from error


def _lacks(root: bool) -> dict[Need, str]:
    found = capabilities() if root else loopback_only("--no-root was given")
    return found.lacks()


def _default_folder(workload: str, nemesis: str, seed: int) -> Path:
    date = datetime.now(UTC).strftime("%Y%m%dT%H%M%S")
    return _RESULTS / f"{workload}-{nemesis}-{seed}-{date}"


@cli.command(epilog=_EXITS)
@click.argument("folder", type=click.Path(file_okay=False, exists=True, path_type=Path))
def check(folder: Path) -> None:
    """Check the history of a finished run again; rewrite its results.json and report.html."""
    console = Console()
    place = Folder(folder)
    try:
        results = execute.check_folder(place, console if console.is_terminal else None)
    except NoRun as error:
        raise click.UsageError(str(error)) from error
    execute.print_results(results, place, console)
    sys.exit(execute.exit_code(results))


@cli.command()
@click.argument("files", nargs=-1, required=True, type=click.Path())
def judge(files: tuple[str, ...]) -> None:
    """Decide whether recorded histories are linearizable: one JSON line per file.

    The format of each file is detected from its content. Exit code 0 when every file could be
    decided.
    """
    from jepsen_like import judge as judging  # noqa: PLC0415  # only this command needs it

    sys.exit(judging.main(files))


@cli.command(epilog=_EXITS)
@click.option(
    "--full", "full", is_flag=True, help="Every workload with every nemesis; takes hours."
)
@click.option(
    "--release",
    is_flag=True,
    help="Every workload with every partition, and three or more with each other nemesis.",
)
@click.option(
    "--short",
    "short",
    is_flag=True,
    help="Each workload and each nemesis at least once.  [default]",
)
@click.option("--only", multiple=True, help="WORKLOAD, NEMESIS or WORKLOADxNEMESIS; repeatable.")
@click.option(
    "--time-limit",
    type=click.FloatRange(1, 86_400),
    help="Duration of the load in each run, in seconds.",
)
@click.option("--nodes", type=click.IntRange(1, 15), help="Number of servers.")
@click.option("--rate", type=click.FloatRange(0.1, 100_000), help="Operations per second.")
@click.option(
    "--seed",
    type=click.IntRange(0, _SEED_MAX),
    help="Random seed; each run derives its own from it.",
)
@click.option(
    "--out",
    type=click.Path(file_okay=False, path_type=Path),
    help="Output folder.  [default: jepsen-results/matrix-DATE]",
)
@click.option(
    "--resume",
    is_flag=True,
    help="Continue the matrix in the folder given by --out. A run that failed is kept; remove its "
    "folder when the cause is fixed.",
)
@click.option(
    "--write",
    "document",
    type=click.Path(dir_okay=False, exists=True, path_type=Path),
    help="Document whose section <!-- matrix --> gets the table; <!-- matrix:WORKLOAD --> if "
    "all runs are of one workload.",
)
@click.option("--no-root", is_flag=True, envvar="JEPSEN_LIKE_NO_ROOT", help="See `run`.")
def matrix(
    full: bool,
    release: bool,
    short: bool,
    only: tuple[str, ...],
    seed: int | None,
    out: Path | None,
    resume: bool,
    no_root: bool,
    **limits: Any,
) -> None:
    """Run many workloads under many nemeses, one after the other."""
    if full + release + short > 1:
        raise click.UsageError("--full, --release and --short exclude each other")
    if resume and out is None:
        raise click.UsageError("--resume needs --out: the folder to continue")
    date = datetime.now(UTC).strftime("%Y%m%dT%H%M%S")
    lacks = _lacks(not no_root)
    try:
        plan = Matrix(
            cells=choose(lacks, only, full=full, release=release),
            omitted=omissions(choose({}, only, full=full, release=release), lacks),
            out=(out or _RESULTS / f"matrix-{date}").absolute(),
            seed=SystemRandom().randrange(_SEED_MAX) if seed is None else seed,
            full=full or release,
            root=not no_root,
            resume=resume,
            **limits,
        )
        sys.exit(plan.run(Console()))
    except (UnknownName, Unable, NoRun, NoSection) as error:
        raise click.UsageError(str(error)) from error


@cli.command("list")
def list_command() -> None:
    """List workloads and nemeses, and the capabilities that this machine has or lacks."""
    console, lacks = Console(), _lacks(root=True)
    table = Table("workload", "agents", "description", title="Workloads", title_justify="left")
    for name, workload in sorted(WORKLOADS.items()):
        table.add_row(name, str(workload.agents or ""), _summary(workload))
    console.print(table)
    table = Table("nemesis", "needs", "description", title="Nemeses", title_justify="left")
    table.add_row(NONE, "", "Injects no fault.")
    for name, fault in FAULTS.items():
        if name != NONE:
            able = "" if missing(fault, lacks) is None else " (not here)"
            needs = ", ".join(sorted(need.value for need in fault.needs))
            table.add_row(name, needs + able, _summary(fault))
    table.add_row(MIXED, "", "One or two faults that this machine supports, chosen by the seed.")
    table.add_row("a+b", "", "Faults of different families at the same time.")
    console.print(table)
    for need in Need:
        console.print(f"{need.value}: {lacks.get(need, 'available')}", markup=False)


def _summary(kind: type) -> str:
    """Return the first paragraph of a class's docstring as one line."""
    return " ".join((kind.__doc__ or "").split("\n\n")[0].split())


@cli.command()
@click.argument("bugs", nargs=-1)
@click.option("--no-root", is_flag=True, envvar="JEPSEN_LIKE_NO_ROOT", help="See `run`.")
@click.option(
    "--write",
    "document",
    type=click.Path(dir_okay=False, exists=True, path_type=Path),
    help="Document whose section <!-- planted --> gets the table.",
)
def prove(bugs: tuple[str, ...], no_root: bool, document: Path | None) -> None:
    """Switch on known bugs, one after the other, and show that each is detected."""
    from jepsen_like.planted import prove as proving  # noqa: PLC0415  # only this command needs it

    try:
        sys.exit(proving.main(bugs, root=not no_root, document=document))
    except NoSection as error:
        raise click.UsageError(str(error)) from error


@cli.command()
@click.argument("names", nargs=-1)
@click.option("--quick", is_flag=True, help="Few and short measurements, as a smoke test.")
@click.option("--out", type=click.Path(file_okay=False, path_type=Path), help="Output folder.")
@click.option(
    "--write",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Document whose tables are updated.",
)
def figures(names: tuple[str, ...], quick: bool, out: Path | None, write: Path | None) -> None:
    """Measure the figures of docs/internals/resilience.md."""
    from jepsen_like import figures as measuring  # noqa: PLC0415  # only this command needs it

    sys.exit(measuring.main(names, quick, out, write))


def main() -> None:
    """Entry point of `python -m jepsen_like`."""
    try:
        cli.main(prog_name="python -m jepsen_like", standalone_mode=True)
    except KeyboardInterrupt:
        sys.exit(130)
