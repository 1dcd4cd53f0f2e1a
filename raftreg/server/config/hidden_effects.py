"""The effects of a plan on the calls to versions that its differences do not show. Pure."""

from collections.abc import Iterable

from raftreg.core.config.entries import SERVICE_RESOLVER, SERVICE_SPLITTER
from raftreg.core.config.entries.rollout import ROLLOUT
from raftreg.core.config.entry_table import ConfigTable, Key
from raftreg.core.state import State
from raftreg.mesh.rollout.declared import HELD, held_text, holder, split_text
from raftreg.runtime.steps import Steps
from raftreg.server.rollout.instances import moved_calls


def hidden_effects(
    state: State, after: ConfigTable, keys: Iterable[Key]
) -> Steps[tuple[dict[str, str], list[str]]]:
    """Describe what a write does to the splits of rollouts, and to versions that get no calls.

    The differences show declared values. They don't show the live split that the write replaces,
    nor that a deleted splitter or resolver has kept calls from a version that was rolled back.

    Returns:
        By service, a sentence about its rollout. And the sentences about calls that move.
    """
    rollouts: dict[str, str] = {}
    moved: dict[str, str] = {}
    for kind, name in keys:
        if kind == ROLLOUT:
            replaced = f"the files replace its rollout's split: {split_text(state.config, name)}"
            rollouts[name] = held_text(after, name) if holder(after, name) else replaced
        has_other_split = kind == ROLLOUT and after.splitter(name) != state.config.splitter(name)
        if has_other_split or (kind in HELD and (kind, name) not in after):
            routing = {
                SERVICE_SPLITTER: after.splitter(name),
                SERVICE_RESOLVER: after.resolver(name),
            }
            moved[name] = moved_calls(state, name, routing)
        yield
    return rollouts, list(filter(None, moved.values()))
