"""Shared queries, whose results contain those of many others: the catalog, and folders of keys.

A template that exceeds its limit of queries uses them. A part of a shared result equals the result
of the single query. An empty part may be empty only because of the token: then the single query is
sent as well, which the client refuses if that is so (`raftreg.client.access.hidden`).
"""

from bisect import bisect_left
from collections.abc import Collection, Iterator
from itertools import count
from typing import Any, Final

from msgspec import UNSET

from raftreg_cli.template.functions import (
    Catalog,
    CatalogRows,
    Key,
    Keys,
    Query,
    Service,
    Services,
    Tree,
)

#: Queries of services, and of keys, that are too few to replace.
_FEW: Final = 100


def replacing(queries: Collection[Query]) -> set[Query]:
    """Return shared queries that leave few of these. Folders are as deep as that allows."""
    found: set[Query] = set()
    if sum(isinstance(query, Service) for query in queries) > _FEW:
        found.add(Catalog())
    paths = [[*containing(query), query] for query in queries if isinstance(query, Key | Tree)]
    if len(paths) > _FEW:

        def at(depth: int) -> set[Query]:
            return {path[min(depth, len(path) - 1)] for path in paths}

        found |= next(at(depth) for depth in count() if len(at(depth + 1)) > _FEW)
    return found


def containing(query: Query) -> Iterator[Query]:
    """Yield the queries whose results contain that of a query, the largest first."""
    match query:
        case Services() | Service():
            yield Catalog()
        case Key(name) | Tree(name):
            folder = ""
            for segment in name.split("/"):
                if Tree(folder) != query:
                    yield Tree(folder)
                folder += f"{segment}/"
        case _:
            pass


def part(query: Query, result: CatalogRows | Keys) -> Any:
    """Return the result of a query from that of one `containing` it; UNSET if it may be hidden.

    Instances are sorted by node and id, also with `near`.
    """
    match query, result:
        case Services(), CatalogRows():
            return result.services
        case Service(), CatalogRows():
            return _instances(query, result)
        case Key(), Keys():
            return result.values.get(query.key, UNSET if result.is_partial else None)
        case Tree(prefix), Keys(names=names):
            start = bisect_left(names, prefix)
            end = bisect_left(names, True, start, key=lambda name: not name.startswith(prefix))
            found = {name: result.values[name] for name in names[start:end]}
            return UNSET if result.is_partial and not found else Keys.of(found, result.is_partial)
        case _:
            raise AssertionError(query)


def _instances(query: Service, catalog: CatalogRows) -> Any:
    """Select instances as /v1/health/service does: names and tags match in any letter case."""
    name, tags = query.name.lower(), {tag.lower() for tag in query.tags}
    found = tuple(
        instance
        for instance in catalog.instances.get(name, ())
        if (instance.status == "passing" or not query.passing)
        and tags.issubset(map(str.lower, instance.tags))
    )
    may_be_hidden = catalog.hides_nodes or (
        catalog.hides_services and name not in catalog.instances
    )
    return UNSET if may_be_hidden and not found else found
