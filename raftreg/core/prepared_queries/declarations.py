"""Declarations of the commands for prepared queries."""

from typing import Final

from raftreg.core.commands import QueryDelete, QuerySet
from raftreg.core.declaration import Declaration
from raftreg.core.limits import growth
from raftreg.core.prepared_queries import operations

COMMANDS: Final = (
    Declaration(QuerySet, operations.write, stores=growth.of_query),
    Declaration(QueryDelete, operations.delete),
)
