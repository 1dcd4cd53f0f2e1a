"""Writes what `contexts.stored` reads. Errors of files are raised as `OSError`."""

import os

from raftreg.client.access import contexts
from raftreg.client.access.client_file import CONTEXTS, NAME, linked_name, user_directory
from raftreg.runtime.durable import make_directory_durably, replacing


def stored_name() -> str:
    """Return the name that is stored now; "" for none."""
    contexts.stored.cache_clear()
    return contexts.stored(user_directory())[0]


def select(name: str) -> None:
    """Store the choice of the user."""
    home = user_directory()
    make_directory_durably(home)
    with replacing(home / contexts.SELECTION, temporary=home / f".{os.getpid()}.tmp") as file:
        file.write(f"{name}\n".encode())
    link(name)


def link(name: str) -> None:
    """Point `client.toml` in the user's directory to a context, unless it is a context itself."""
    home = user_directory()
    if linked_name(home) or not os.path.lexists(home / NAME):
        temporary = home / f".{os.getpid()}.tmp"
        temporary.unlink(missing_ok=True)
        temporary.symlink_to(f"{CONTEXTS}/{name}/{NAME}")
        temporary.replace(home / NAME)
    contexts.stored.cache_clear()


def clear() -> None:
    """Delete the selection and the link. The user must have no own context."""
    for name in (contexts.SELECTION, NAME):
        (user_directory() / name).unlink(missing_ok=True)
    contexts.stored.cache_clear()
