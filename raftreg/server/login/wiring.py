"""Connects auth methods and logins to a server."""

from raftreg.server.context import Context
from raftreg.server.login.issuers import Issuers
from raftreg.server.login.method_routes import AuthMethods
from raftreg.server.login.problems import expiring_methods, ignored_restrictions
from raftreg.server.login.routes import Logins
from raftreg.server.login.uses import TokenUses
from raftreg.server.parts import Parts
from raftreg.server.problems.rule import Rule


def setup(context: Context, parts: Parts) -> Issuers:
    """Give tokens for JWTs, keep the keys of their issuers, and record the uses of the tokens."""
    issuers, uses = Issuers(context.machine, context.clock), TokenUses(context)
    logins = Logins(context, issuers)
    parts.routes(AuthMethods(context, issuers), logins, uses)
    parts.loop("issuers", issuers.run)
    parts.loop("token uses", uses.run)
    context.own_problems.add_source(logins.problems)
    parts.problems(
        Rule("auth methods", expiring_methods), Rule("binding rules", ignored_restrictions)
    )
    return issuers
