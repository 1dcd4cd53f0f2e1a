"""Connects configuration entries to a server."""

from raftreg.server.config.batches import ConfigBatches
from raftreg.server.config.bootstrap_entries import BootstrapEntries
from raftreg.server.config.chain import DiscoveryChains
from raftreg.server.config.history import ConfigHistory
from raftreg.server.config.intentions import Intentions
from raftreg.server.config.problems import IgnoredRestrictions
from raftreg.server.config.routes import ConfigEntries
from raftreg.server.config.upkeep import EntryUpkeep
from raftreg.server.context import Context
from raftreg.server.mesh.certificate_issuer import CertificateIssuer
from raftreg.server.mesh.reach import MeshReach
from raftreg.server.parts import Parts
from raftreg.server.problems.rule import Rule, Section


def setup(context: Context, parts: Parts, issuer: CertificateIssuer, reach: MeshReach) -> None:
    """Serve entries and intentions, and write those that the settings ask for.

    Raises:
        ConfigurationError: A file in `config_entries_dir` is invalid.
    """
    first = BootstrapEntries(
        context.settings.config_entries_dir, context.replica, context.machine, context.clock
    )
    entries = EntryUpkeep(context)
    parts.routes(
        ConfigEntries(context),
        ConfigHistory(context, reach),
        ConfigBatches(context, reach),
        Intentions(context),
        DiscoveryChains(context, issuer),
    )
    context.upkeep.add("first entries", first.write)
    context.upkeep.add("default intention", entries.keep_default_intention)
    context.upkeep.add("versions of entries", entries.trim_versions)
    parts.problems(Rule("entries", IgnoredRestrictions().problems, Section.CALLS))
