"""Writes report.html for a run: one file that needs no network and can be used by keyboard."""

import base64
import hashlib
import urllib.parse
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Any, Final

import jinja2
import msgspec
from markupsafe import Markup

from jepsen_like.checkers.verdict import Anomaly, Valid, Verdict
from jepsen_like.folder import Injection, Run, replace_file
from jepsen_like.history import Type
from jepsen_like.report import axis, charts, formatting, lamport, timeline
from jepsen_like.report.bins import Latencies
from jepsen_like.report.run_data import DRAWN_MAX, RunData, read
from jepsen_like.report.survey import Survey, Window

TEMPLATES: Final = Path(__file__).parent / "templates"
LISTED_ERRORS_MAX: Final = 40
LISTED_FAULTS_MAX: Final = 500
MESSAGE_CHARS_MAX: Final = 2_000
OPEN_DRAWINGS: Final = 3  #: drawings that are unfolded at first
SENTENCES: Final = {
    Valid.TRUE: "No anomaly",
    Valid.FALSE: "Anomalies",
    Valid.UNKNOWN: "Not known",
}


class FaultRow(msgspec.Struct, frozen=True):
    """A row in the table of faults."""

    number: int
    fault: str
    start: str
    held: str
    done: str
    acted: str
    facts: str


class KindRow(msgspec.Struct, frozen=True):
    """A row in the table of operations."""

    f: str
    ended: list[int]
    quantiles: list[str]


class LogLink(msgspec.Struct, frozen=True):
    """A link to a file in logs/."""

    name: str
    href: str


def write(folder: Path) -> Path:
    """Write report.html into the folder of a run; return its path.

    Args:
        folder: Folder of a run. The report lists missing parts.

    Returns:
        The report's path.

    Raises:
        OSError: The folder can't be read, or the report can't be written.
    """
    return put(folder / "report.html", render(read(folder)))


def put(path: Path, text: str) -> Path:
    """Write a page so that a browser never reads an incomplete one; return its path."""
    replace_file(path, text.encode("utf-8", "backslashreplace"))
    return path


def render(run_data: RunData) -> str:
    """Return the report as HTML."""
    survey, run = run_data.survey, run_data.run
    anomalies = run_data.anomalies
    return page(
        "report.html.j2",
        title=_title(run_data),
        valid=run_data.valid,
        sentence=SENTENCES[run_data.valid],
        why=_why(run_data),
        summary=_summary(run_data),
        warnings=[formatting.value(text, MESSAGE_CHARS_MAX) for text in run_data.warnings],
        verdicts=[_verdict(verdict) for verdict in run_data.verdicts],
        drawings=_drawings(anomalies, survey),
        open_drawings=OPEN_DRAWINGS,
        told=[
            (checker, a.kind, formatting.value(a.message, MESSAGE_CHARS_MAX))
            for checker, a in anomalies[DRAWN_MAX:]
        ],
        settings=[] if run is None else _settings(run),
        command="" if run is None else " ".join(run.command),
        charts=[charts.throughput(survey), charts.latency(survey)] if survey.events else [],
        timeline=timeline.draw(survey, None if run is None else run.concurrency),
        axis=axis.TimeAxis(survey.end_ns),
        frame=axis,
        row_height=timeline.ROW_HEIGHT,
        box=lamport,
        faults=_faults(run_data.proofs()),
        faults_left_out=max(0, len(survey.windows) - LISTED_FAULTS_MAX) + survey.windows_left_out,
        kinds=_kinds(survey),
        errors=_errors(survey),
        notes=[
            (formatting.moment(n.time_ns), formatting.value(n.what, 60), _noted(n.value, n.error))
            for n in survey.notes
        ],
        logs=[LogLink(name, "logs/" + urllib.parse.quote(name)) for name in run_data.logs],
    )


def page(template: str, **values: Any) -> str:
    """Render a template with the style sheet and the script that all pages share."""
    style, script = _asset("style.css"), _asset("zoom.js")
    # The policy allows only this style and script, so that no value in a history can run code.
    policy = (
        f"default-src 'none'; style-src '{_digest(style)}'; script-src '{_digest(script)}'; "
        "base-uri 'none'; form-action 'none'"
    )
    return (
        _environment()
        .get_template(template)
        .render(
            style=Markup(style),
            script=Markup(script),
            policy=policy,
            **values,
        )
    )


@cache
def _environment() -> jinja2.Environment:
    """Return the environment of the templates. All texts are escaped."""
    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader(TEMPLATES),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.filters["counted"] = formatting.counted
    environment.filters["number"] = formatting.number
    return environment


def _asset(name: str) -> str:
    return (TEMPLATES / name).read_text(encoding="utf-8")


def _digest(text: str) -> str:
    """Return the hash source of a text for a Content Security Policy (CSP 3, section 2.3.1)."""
    digest = hashlib.sha256(text.encode()).digest()
    return f"sha256-{base64.b64encode(digest).decode()}"


def _title(run_data: RunData) -> str:
    run = run_data.run
    if run is None:
        return formatting.value(run_data.path.resolve().name, 80)
    return f"{formatting.value(run.workload, 60)} under {formatting.value(run.nemesis, 60)}"


def _why(run_data: RunData) -> str:
    if run_data.results is None:
        return "There is no results.json: the run was not decided. That counts as a failure."
    why = formatting.value(run_data.results.why, MESSAGE_CHARS_MAX)
    if run_data.valid is Valid.UNKNOWN:
        why += " An unknown verdict counts as a failure."
    return why


def _summary(run_data: RunData) -> str:
    """Return the numbers of operations and faults in a sentence or two."""
    survey = run_data.survey
    ok, failed, unknown = survey.ended
    proofs = run_data.proofs()
    acted = sum(injection is not None and injection.acted for _, injection in proofs)
    text = (
        f"{formatting.counted(ok + failed + unknown, 'operation')} in "
        f"{formatting.duration(survey.end_ns)}: "
        f"{ok:,} acknowledged, {failed:,} definitely failed, {unknown:,} with unknown outcome. "
    )
    if not proofs:
        return text + "No fault was injected."
    return text + (
        f"{formatting.counted(len(proofs) + survey.windows_left_out, 'fault')} injected, "
        f"{acted:,} proved to have acted."
    )


def _verdict(verdict: Verdict) -> tuple[str, Valid, str, str]:
    """Return checker, verdict, reason and counts."""
    why = verdict.why_unknown or ", ".join(sorted({a.kind for a in verdict.anomalies})[:12])
    return verdict.checker, verdict.valid, formatting.value(why), formatting.facts(verdict.figures)


def _drawings(anomalies: Sequence[tuple[str, Anomaly]], survey: Survey) -> list[lamport.Drawing]:
    return [
        lamport.draw(number, checker, _cut(anomaly), survey)
        for number, (checker, anomaly) in enumerate(anomalies[:DRAWN_MAX], 1)
    ]


def _cut(anomaly: Anomaly) -> Anomaly:
    return msgspec.structs.replace(
        anomaly, message=formatting.value(anomaly.message, MESSAGE_CHARS_MAX)
    )


def _settings(run: Run) -> list[tuple[str, str]]:
    """Return the settings of the run as rows. Those without a value are left out."""
    missing = {name: why for name, why in run.capabilities.items() if why}
    settings = [
        ("workload", run.workload),
        ("nemesis", run.nemesis),
        ("load", f"{run.time_limit_s:g} s, {run.rate:g} operations a second aimed at"),
        ("workers", str(run.concurrency)),
        ("servers", str(run.nodes)),
        ("agents", str(run.agents)),
        ("seed", str(run.seed)),
        ("started", run.started),
        ("environment", run.environment),
        ("hosts", ", ".join(f"{name} {address}" for name, address in run.hosts.items())),
        ("planted bug", run.plant or ""),
        ("options", formatting.facts(run.options)),
        ("versions", formatting.facts(run.versions)),
        ("not possible here", formatting.facts(missing)),
    ]
    return [(name, formatting.value(text, 600)) for name, text in settings if text]


def _faults(proofs: Sequence[tuple[Window, Injection | None]]) -> list[FaultRow]:
    return [_fault(window, injection) for window, injection in proofs[:LISTED_FAULTS_MAX]]


def _fault(window: Window, injection: Injection | None) -> FaultRow:
    """Return the row of a fault, from the history and, if it is there, from its injection."""
    stop = window.stop_ns
    facts = formatting.facts(window.healed)
    acted = "not said"
    if injection is not None:
        acted = "yes" if injection.acted else "no"
        facts = formatting.facts(injection.facts)
        if injection.error:
            facts = f"error: {injection.error}. {facts}"
    return FaultRow(
        number=window.number,
        fault=formatting.value(window.fault, 60),
        start=formatting.moment(window.start_ns),
        held="to the end" if stop is None else formatting.duration(stop - window.start_ns),
        done=formatting.value(formatting.facts(window.injected), 600),
        acted=acted,
        facts=formatting.value(facts, 900),
    )


def _kinds(survey: Survey) -> list[KindRow]:
    """Return a row of counts and latencies for each function, and one for all of them."""
    rows = [
        KindRow(name, kind.ended, _quantiles(kind.latencies))
        for name, kind in sorted(survey.kinds.items())
    ]
    if len(rows) > 1:
        rows.append(KindRow("all", survey.ended, _quantiles(survey.latencies)))
    return rows


def _quantiles(latencies: Latencies) -> list[str]:
    if not latencies.count:
        return ["-"] * len(charts.QUANTILES)
    return [formatting.duration(latencies.quantile_ns(share)) for _, share in charts.QUANTILES]


def _errors(survey: Survey) -> list[tuple[int, str, Type, str]]:
    ranked = sorted(survey.errors.items(), key=lambda item: -item[1])
    return [(count, f, kind, text) for (f, kind, text), count in ranked[:LISTED_ERRORS_MAX]]


def _noted(value: object, error: str | None) -> str:
    return formatting.value(
        " ".join(part for part in (formatting.facts(value), error) if part), 300
    )
