"""Sets up the checks of this host."""

from collections.abc import Callable
from functools import partial

from raftreg.core.catalog.table import Catalog
from raftreg_agent.checks.alias import AliasChecks
from raftreg_agent.checks.change_log import ChangeLog
from raftreg_agent.checks.default_runners import default_runners
from raftreg_agent.checks.machine import CheckResult
from raftreg_agent.checks.scheduler import CheckScheduler
from raftreg_agent.parts import Context, Parts
from raftreg_agent.registration.addresses import InstanceAddresses
from raftreg_agent.registration.state import LocalState


def setup(
    context: Context,
    parts: Parts,
    state: LocalState,
    catalog: Callable[[], Catalog],
    addresses: InstanceAddresses,
    *,
    observed: Callable[[str, CheckResult], None],
    expired: Callable[[str], None],
    edge: Callable[[], None],
) -> tuple[CheckScheduler, AliasChecks]:
    """Run the probes and the alias checks, whose classes describe the three callbacks."""
    settings, clock = context.settings, context.clock
    scheduler = CheckScheduler(
        default_runners(programs=settings.runs_programs),
        clock,
        context.rng,
        observed=observed,
        expired=expired,
        aimed=addresses.aimed,
    )
    aliases = AliasChecks(state, catalog, clock.monotonic, edge)
    state.on_status = partial(ChangeLog("check_changed").changed, settings.node)

    def end_probes() -> None:
        for check_id in list(state.checks):
            scheduler.remove(check_id)

    parts.loop("checks", lambda: scheduler.run(parts.tasks))
    parts.loop("alias checks", aliases.run)
    parts.on_stop(end_probes)
    return scheduler, aliases
