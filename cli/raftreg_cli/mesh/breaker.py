"""`raftreg mesh breaker test`: simulation of a service's circuit breaker."""

from collections.abc import Iterable
from random import Random
from typing import Any
from urllib.parse import quote

import click
import msgspec

from raftreg.core.config.entries.mesh_settings import BreakerSettings
from raftreg.decoding import json_value
from raftreg.errors import InvalidRequest, NotFound
from raftreg.mesh.resilience.breaker_trial import Segment, TrialPlan, run_trial
from raftreg.mesh.settings_reader import service_settings
from raftreg_cli.call import Call, with_client
from raftreg_cli.durations import Duration
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.mesh.breaker_report import as_json, as_text

_SECONDS = Duration(0.001, 86_400, bare=True)
_SHARE = click.FloatRange(0, 1)
#: Columns of the timeline.
_STEPS = 72


@click.group(cls=LazyGroup)
def breaker() -> None:
    """Inspect circuit breakers."""


@breaker.command()
@click.argument("service")
@click.option(
    "--errors", type=_SHARE, default=0.8, show_default=True, help="Share of the calls that fail."
)
@click.option(
    "--hangs",
    type=_SHARE,
    default=0.0,
    show_default=True,
    help="Share of the calls that are never answered.",
)
@click.option(
    "--latency",
    "latency_ms",
    type=float,
    default=50.0,
    show_default=True,
    help="Latency of a call, in ms.",
)
@click.option(
    "--slow",
    "slow_ms",
    type=float,
    default=0.0,
    show_default=True,
    help="Latency of a call during the failure, in ms; 0: no change.",
)
@click.option(
    "--calls", "calls_per_s", type=float, default=50.0, show_default=True, help="Calls per second."
)
@click.option(
    "--timeout-ms",
    type=float,
    default=1000.0,
    show_default=True,
    help="Timeout of a call, in ms.",
)
@click.option(
    "--before",
    "before_s",
    type=_SECONDS,
    default="10s",
    show_default=True,
    help="Length of the healthy phase before the failure.",
)
@click.option(
    "--for",
    "for_s",
    type=_SECONDS,
    default="20s",
    show_default=True,
    help="Length of the failure.",
)
@click.option(
    "--after",
    "after_s",
    type=_SECONDS,
    default="40s",
    show_default=True,
    help="Length of the healthy phase after the failure.",
)
@click.option(
    "--instance",
    is_flag=True,
    help="Test the breaker of a single instance, not that of the service.",
)
@click.option(
    "--set",
    "changes",
    multiple=True,
    metavar="FIELD=VALUE",
    help="Try another setting, named as in service-defaults: ErrorRateMax=0.3. Repeatable.",
)
@click.option("--seed", type=int, default=1, help="Random seed.")
@with_client
async def test(
    call: Call,
    /,
    service: str,
    instance: bool,
    changes: tuple[str, ...],
    seed: int,
    **failure: float,
) -> None:
    """Simulate a failure of SERVICE, and show when its circuit breaker opens and closes.

    The simulation sends nothing to the service. It uses the breaker of the proxies with its current
    settings.
    """
    group = "InstanceBreaker" if instance else "Breaker"
    blocks = [
        await _block(call, "proxy-defaults", "global"),
        await _block(call, "service-defaults", service),
    ]
    settings = breaker_settings(blocks, group, changes)
    if settings is None:
        raise NotFound(
            f"the {group} of {service} is off. Try one with --set, for example "
            "--set ErrorRateMax=0.5, or enable it in service-defaults."
        )
    trial = run_trial(Failing(**failure).plan(), settings, Random(seed), Random(seed + 1))
    lines = list(as_text(service, trial, settings))
    if not changes and not any(group in block for block in blocks):
        lines.append(f"These are the default settings: {service} has no {group} settings.")
    call.show(as_json(trial), "\n".join(lines))


class Failing(msgspec.Struct, frozen=True, kw_only=True):
    """Course of the simulated failure; the fields are the command's options."""

    errors: float
    hangs: float
    latency_ms: float
    slow_ms: float
    calls_per_s: float
    timeout_ms: float
    before_s: float
    for_s: float
    after_s: float

    def plan(self) -> TrialPlan:
        """Return the plan of the simulation: healthy, failing, healthy.

        Raises:
            MeshConfigError: A value is out of range.
        """
        healthy_s = self.latency_ms / 1000
        failing_s = self.slow_ms / 1000 or healthy_s
        return TrialPlan(
            segments=(
                Segment(lasts_s=self.before_s, latency_s=healthy_s),
                Segment(
                    lasts_s=self.for_s,
                    latency_s=failing_s,
                    error_rate=self.errors,
                    hangs=self.hangs,
                ),
                Segment(lasts_s=self.after_s, latency_s=healthy_s),
            ),
            calls_per_s=self.calls_per_s,
            timeout_s=self.timeout_ms / 1000,
            step_s=(self.before_s + self.for_s + self.after_s) / _STEPS,
        )


def breaker_settings(
    blocks: Iterable[dict[str, Any]], group: str, changes: Iterable[str]
) -> BreakerSettings | None:
    """Return the present settings with changes; None when the breaker is off.

    Args:
        blocks: `Raftreg` blocks, the most general one first.
        group: "Breaker" or "InstanceBreaker".
        changes: `FIELD=VALUE` texts; a value that is not JSON is a text.

    Raises:
        InvalidRequest: A change is malformed.
        MeshConfigError: A value is out of range.
    """
    whole: dict[str, Any] = {}
    for block in blocks:
        whole |= block
    changed = dict(map(_change, changes))
    if changed:
        whole[group] = {**whole.get(group, {}), "Enabled": True, **changed}
    found = service_settings(whole)
    return found.breaker if group == "Breaker" else found.instance_breaker


def _change(text: str) -> tuple[str, Any]:
    """Parse a `FIELD=VALUE` of --set. A value that is not JSON is a text."""
    name, mark, value = text.partition("=")
    if not (name and mark):
        raise InvalidRequest(f"--set {text}: write FIELD=VALUE, for example ErrorRateMax=0.3")
    try:
        return name, json_value(value.encode())
    except ValueError:
        return name, value


async def _block(call: Call, kind: str, name: str) -> dict[str, Any]:
    """Return the `Raftreg` block of an entry; empty when there is none."""
    try:
        entry = await call.get(f"/v1/config/{kind}/{quote(name, safe='')}")
    except NotFound:
        return {}
    found: dict[str, Any] = entry.get("Raftreg") or {}
    return found
