"""The environment of a program that a command starts."""

import os
from collections.abc import Mapping
from contextlib import suppress

from raftreg.client.access import contexts
from raftreg.client.access.defaults import ADDRESS_VARIABLES, find_target
from raftreg.errors import ConfigurationError


def program_environment(extra: Mapping[str, str] | None) -> dict[str, str]:
    """Return the variables of this process, and further ones.

    If the user switches between contexts, they name that of this process. So `raftreg context use`
    can't send the handler of a running watch to another cluster.
    """
    found = {**os.environ, **(extra or {})}
    with suppress(ConfigurationError):
        if not any(map(found.get, ADDRESS_VARIABLES)) and (now := contexts.current()):
            has_choice = now.cause == "default" and len(contexts.joined()) > 1
            if now.cause == "selection" or (has_choice and find_target(is_command=True).context):
                found[contexts.CONTEXT_VARIABLE] = now.name
    return found
