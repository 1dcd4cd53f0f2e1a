"""Finds the tokens that may act as the callers which intentions allow."""

from collections.abc import Iterable

from raftreg.core.access.rights import Level, Resource
from raftreg.core.datacenters.directory import LOCAL
from raftreg.core.history.origin import Actor
from raftreg.runtime.slices import listed
from raftreg.runtime.steps import Steps
from raftreg.server.config.json import IntentionJson
from raftreg.server.context import Context

TOKEN_NAMES_MAX = 20  #: for each source


def with_tokens(context: Context, rows: Iterable[IntentionJson]) -> Steps[list[IntentionJson]]:
    """Add the tokens that may get the certificate of each allowed source."""
    found, authorizer = (yield from listed(rows)), context.authorizer
    allowed = [
        row
        for row in found
        if row.get("Action") != "deny" and row.get("SourcePeer", LOCAL) == LOCAL
    ]
    for row in allowed:
        row["SourceTokens"] = {"Count": 0, "Names": []}
    for accessor in list(context.reads.state.acl.tokens) if allowed else ():
        token = authorizer.principals.of_accessor(accessor, authorizer.now_ms())
        yield
        if token is None or not token.rights.allows_any(Resource.SERVICE, Level.WRITE):
            continue
        name = f"{Actor(accessor, token.description, holder=token.holder).name}, {accessor[:8]}"
        for row in allowed:
            source, tokens = row["SourceName"], row["SourceTokens"]
            if source == "*" or token.rights.allows(Resource.SERVICE, source, Level.WRITE):
                tokens["Names"] += [name] * (tokens["Count"] < TOKEN_NAMES_MAX)
                tokens["Count"] += 1
            yield
    return found
