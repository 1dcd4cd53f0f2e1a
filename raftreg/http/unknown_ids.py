"""Causes for which a node does not have an instance or a check, for the end of an error. Pure."""

from collections.abc import Mapping
from difflib import get_close_matches
from itertools import islice
from typing import Final, Literal

from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import fold
from raftreg.core.results import quoted

type Kind = Literal["service", "check"]

#: Number of ids in an error.
SUGGESTIONS_MAX: Final = 3
#: Number of ids that are compared, and of nodes that are searched.
COMPARED_MAX: Final = 1000


def why_unknown(kind: Kind, asked: str, node: str, known: Mapping[str, str], shown: Catalog) -> str:
    """Return a sentence that names the id that may be meant, or another node with it; else "".

    Args:
        kind: Kind of the id.
        asked: The unknown id.
        node: The node that lacks it.
        known: Names by id, of the rows of `node` that the caller may read.
        shown: The part of the catalog that the caller may read.
    """
    folded = fold(asked)
    meant = [id_ for id_, name in known.items() if folded in (fold(id_), fold(name))]
    find = shown.service if kind == "service" else shown.check
    for other in () if meant else islice(shown.nodes, COMPARED_MAX):
        if other != node and find(other, asked) is not None:
            return f"That ID is registered at another node, {quoted(other)}."
    meant = meant or get_close_matches(asked, islice(known, COMPARED_MAX), n=SUGGESTIONS_MAX)
    return f"Did you mean {' or '.join(map(quoted, meant[:SUGGESTIONS_MAX]))}?" if meant else ""


def with_cause(message: str, cause: str) -> str:
    """Append a cause to a message. Clients match the message, so it stays at the start."""
    return f"{message.removesuffix('.')}. {cause}" if cause else message
