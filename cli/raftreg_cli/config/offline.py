"""`raftreg config write --offline`: validates files as if they were all entries of a cluster."""

from collections.abc import Iterable

from raftreg.core.config.entry_graph import replace_rows
from raftreg.core.config.entry_table import ConfigTable
from raftreg.errors import ConfigurationError
from raftreg.runtime.steps import at_once
from raftreg.schema.config.files import FiledEntry, valid_entries


def validate(files: Iterable[FiledEntry]) -> None:
    """Raise a `ConfigurationError` with file and field if an entry or a chain is invalid."""
    found = valid_entries(files)
    rows = {key: entry for key, (_, entry) in found.items()}
    if broken := at_once(replace_rows(ConfigTable(), rows)):
        raise ConfigurationError(f"{found[broken.key][0]}: {broken.text}")
