"""/v1/catalog/nodes with a filter by id, which every agent asks before it registers."""

import pytest

from raftreg.core import reads
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Changes
from raftreg.http.params import ReadOptions
from raftreg.http.reads.catalog_queries import nodes_query
from raftreg.model import Node


def names(text: str, node_meta: tuple[tuple[str, str], ...] = ()) -> list[str]:
    """Return the nodes that a filter selects."""
    catalog = Catalog()
    for name, node_id in (("a", "1"), ("b", "2"), ("c", "")):
        catalog.put_node(Node(name=name, id=node_id, address="10.0.0.1"), 1, Changes())
    rows = nodes_query(ReadOptions(filter=text, node_meta=node_meta)).json(catalog)
    return [row["Node"] for row in rows if row is not None]


def test_a_node_is_found_without_reading_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(reads, "nodes")
    assert (names('ID == "2"'), names('ID == "3"')) == (["b"], [])


def test_other_filters_read_all_nodes() -> None:
    assert names('ID == ""') == ["c"]
    assert names('ID != "2"') == ["a", "c"]
    assert names('ID == "1" or ID == "2"') == ["a", "b"]
    assert names('ID == "1"', (("rack", "r"),)) == []
