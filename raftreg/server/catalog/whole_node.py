"""Refuses the removal of a node if input that it would ignore stands for a part of it. Pure."""

from collections.abc import Mapping
from difflib import get_close_matches

from raftreg.core.catalog.table import Catalog
from raftreg.core.results import quoted
from raftreg.errors import InvalidRequest
from raftreg.schema.fields import fold


def check_whole_node_is_meant(catalog: Catalog, node: str, ignored: Mapping[str, object]) -> None:
    """Refuse a text under a name like `ServiceID`, and a value that names only some instances.

    Args:
        catalog: The present rows.
        node: Stored name of the node.
        ignored: Unknown fields and parameters of the request.

    Raises:
        InvalidRequest: One of them stands for an instance or a check.
    """
    instances = catalog.services_of(node)
    for name, value in ignored.items():
        values = value.values() if isinstance(value, dict) else (value,)
        texts = {each for each in values if isinstance(each, str)} - {node}
        named = sum(each.id in texts or each.name in texts for each in instances)
        is_misspelt = get_close_matches(fold(name[:64]), ("serviceid", "checkid"))
        if (is_misspelt and isinstance(value, str)) or 0 < named < len(instances):
            raise InvalidRequest(
                f"{quoted(name)} would be ignored: without the field ServiceID or CheckID in its "
                "body, this request removes the whole node"
            )
