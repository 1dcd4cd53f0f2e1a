"""The warning of a fault that an entry injects: a test may have been forgotten. Pure."""

from raftreg.core.config.entries import PROXY_DEFAULTS, SERVICE_DEFAULTS
from raftreg.core.config.resilience_rules import BLOCK, until_unix_s
from raftreg.mesh.remedies import command
from raftreg.problems import SETTLE_S, Found, Problem
from raftreg.server.problems.rule import Moment


def injected_faults(now: Moment) -> Found:
    """Yield a warning for each entry with a fault that has not ended."""
    for kind in (PROXY_DEFAULTS, SERVICE_DEFAULTS):
        for entry in now.state.config.of_kind(kind):
            yield None
            faults = (entry.body.get(BLOCK) or {}).get("Faults") or ()
            until = max((each["Until"] for each in faults), key=until_unix_s, default="")
            if until and until_unix_s(until) > now.wall_s:
                service = entry.name if kind == SERVICE_DEFAULTS else ""
                yield Problem(
                    "fault_injected",
                    f"Calls to {service or 'all services'} get injected faults until {until}.",
                    "If the test is over, remove Faults from the entry that "
                    f"`{command('config read', kind, entry.name)}` shows.",
                    warning=True,
                    subject=service and f"service {service}",
                    reads=(("service", service),),
                    after_s=SETTLE_S,
                    effect_of="calls_failing",
                )
