"""A registry with a service whose rollout is tested."""

from raftreg.core.commands import ConfigSet
from raftreg.core.config.entries.rollout import Rollout, RolloutState
from raftreg.core.config.entry_history import UNSIGNED
from raftreg.core.results import Refused
from raftreg.mesh.rollout import entries
from raftreg.mesh.rollout.entries import change, stored_rollout
from raftreg.model import ConfigEntry
from tests.core.registry_rig import Registry

V2 = 'Service.Meta.version == "v2"'


class RolloutRegistry(Registry):
    """A registry with the service `api`, which speaks HTTP."""

    def __init__(self, level=0):
        super().__init__(level)
        self.put("service-defaults", Protocol="http")

    @property
    def table(self):
        """The configuration entries."""
        return self.state.config

    @property
    def stored(self):
        """The rollout of `api`."""
        return stored_rollout(self.table, "api")

    def put(self, kind, name="api", **body):
        """Write an entry, as somebody who knows of no rollout."""
        assert self.run(ConfigSet(entry=ConfigEntry(kind=kind, name=name, body=body))) is True

    def start(self, **given):
        """Start a rollout of v2."""
        old = self.stored
        new = begun(self, **given)
        assert self.run(change(self.table, "api", new, old, UNSIGNED)) is True

    def write(self, new, old):
        """Write a rollout that is based on an older one; return whether that was still present."""
        result = self.run(change(self.table, "api", new, old, UNSIGNED))
        if isinstance(result, Refused):
            assert result.code == "conflict", result
        return result is True

    def shares(self):
        """Return the share of each subset."""
        splitter = self.table["service-splitter", "api"]
        return {leg["ServiceSubset"]: leg["Weight"] for leg in splitter.body["Splits"]}


def begun(registry, running=None, **given):
    """Return a new rollout of v2.

    Args:
        registry: The registry.
        running: Filters that match instances; None: all do.
        given: Other fields of the rollout.
    """
    fields = {"number": 0, "state": RolloutState.JUDGING, "new": "v2", "filter": V2}
    wanted = Rollout(**(fields | given))
    return entries.begun(
        *(registry.table, "api", wanted, registry.stored, 0),
        lambda expression: running is None or expression in running,
    )
