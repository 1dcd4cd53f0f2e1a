"""Batches of configuration changes: any input is read or refused."""

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from raftreg.core import commands
from raftreg.core.config.entry_writes import dry_run
from raftreg.core.state import State
from raftreg.errors import RaftregError
from raftreg.runtime.steps import at_once
from raftreg.server.config.batch_json import operations
from tests.schema.config.test_body import names, values

keys = st.fixed_dictionaries(
    {},
    optional={
        "Kind": st.sampled_from(["service-defaults", "nonsense", ""]) | values,
        "Name": st.sampled_from(["web", ""]) | values,
        "Revision": st.integers(-1, 2**64) | values,
    },
)
entries = st.builds(
    lambda key, more: {**more, **key}, keys, st.dictionaries(names, values, max_size=3)
)
bodies = st.fixed_dictionaries(
    {},
    optional={"Write": entries, "Delete": keys, "Restore": keys, "Cas": st.integers(0, 3) | values},
)


@given(st.lists(bodies, max_size=3) | values)
def test_a_batch_is_read_or_refused(found: Any) -> None:
    """Any JSON gives operations or a RaftregError.

    Operations can be tried, and encoded for the log.
    """
    try:
        read = tuple(operations({"Operations": found}, State()))
    except RaftregError:
        return
    batch = commands.ConfigBatch(operations=read)
    assert commands.decode(commands.encode(batch)) == batch
    at_once(dry_run(State(), batch))
