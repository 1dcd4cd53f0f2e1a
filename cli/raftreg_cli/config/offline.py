"""`raftreg config write --offline`: validates files as if they were all entries of a cluster."""

from collections.abc import Iterable

from raftreg.core.config.entry_graph import replace_rows
from raftreg.core.config.entry_history import HIDDEN_SECRET, SECRETS
from raftreg.core.config.entry_table import ConfigTable
from raftreg.errors import ConfigurationError
from raftreg.runtime.steps import at_once
from raftreg.schema.bodies import text_in
from raftreg.schema.config.files import FiledEntry, valid_entries


def validate(files: Iterable[FiledEntry]) -> None:
    """Raise a `ConfigurationError` with file and field if an entry or a chain is invalid."""
    found = valid_entries(map(_with_secrets, files))
    rows = {key: entry for key, (_, entry) in found.items()}
    if broken := at_once(replace_rows(ConfigTable(), rows)):
        raise ConfigurationError(f"{found[broken.key][0]}: {broken.text}")


def _with_secrets(filed: FiledEntry) -> FiledEntry:
    """Return an entry with a stand-in for each secret that only the cluster has."""
    secrets = SECRETS.get(text_in(filed.body, "Kind"), ())
    known = {each: "-----BEGIN" for each in secrets if filed.body.get(each) == HIDDEN_SECRET}
    return FiledEntry(filed.place, filed.body | known)
