"""Contexts: names for the registries of a user, and the choice among them.

A context is a directory with a `client.toml`. That file in the user's directory is the default.
`raftreg join` makes it a link into `contexts/`, so that clients of all versions find it.
"""

import functools
import os
import re
from pathlib import Path
from typing import Final

from msgspec import Struct

from raftreg.client.access import client_file
from raftreg.client.access.client_file import CONTEXTS, DIRECTORY_VARIABLE, NAME, ClientFile
from raftreg.errors import ConfigurationError

CONTEXT_VARIABLE: Final = "RAFTREG_CONTEXT"
#: The built-in contexts: the default address without a token, and the cluster of a joined host.
DEV, HOST = "dev", "host"
LOCAL_ADDRESS: Final = "127.0.0.1:8500"
#: The file in the user's directory with the name that `raftreg context use` has selected.
SELECTION: Final = "context"
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9_-]{0,62}")


class Context(Struct, frozen=True):
    """A registry with a name.

    Attributes:
        name: For `RAFTREG_DIR` the value of that variable.
        directory: Has its `client.toml`; None for `dev`.
        cause: Why it is current: the name of a variable, "selection" or "default".
    """

    name: str
    directory: Path | None
    cause: str

    def file(self) -> ClientFile:
        """Read its file, which is empty for `dev`. Raises `ConfigurationError`."""
        return client_file.read_client_file(self.directory) if self.directory else ClientFile()


def is_valid_name(name: str) -> bool:
    """Return whether the context of a person may have a name."""
    return name not in (DEV, HOST) and bool(_NAME.fullmatch(name))


def default_name(server_name: str) -> str:
    """Return the datacenter in the name of a server's certificate, in lower case."""
    return server_name.partition(".")[2].partition(".")[0].lower()


def joined() -> dict[str, Path]:
    """Return the directories of this user's own contexts, by name."""
    home = client_file.user_directory()
    files = sorted(home.glob(f"{CONTEXTS}/*/{NAME}"))
    found = {file.parent.name: file.parent for file in files if is_valid_name(file.parent.name)}
    if not client_file.linked_name(home) and (own := client_file.read_client_file(home)).http_addr:
        name = default_name(own.tls_server_name)
        found[name if is_valid_name(name) and name not in found else "default"] = home
    return found


def known() -> dict[str, Path | None]:
    """Return `joined`, and the built-in contexts. `dev` is missing if the host has its address."""
    address = client_file.read_client_file().http_addr
    host = {HOST: client_file.host_directory()} if address else {}
    return {**joined(), **host, **({} if address == LOCAL_ADDRESS else {DEV: None})}


def named(name: str, cause: str) -> Context:
    """Return a context. Raises `ConfigurationError` if there is none of this name."""
    if name not in (found := known()):
        remedy = (
            f"set {cause} to" if cause == CONTEXT_VARIABLE else "run `raftreg context use` with"
        )
        raise ConfigurationError(
            f"there is no context {name!r}: {remedy} one of {', '.join(found)}"
        )
    return Context(name, found[name], cause)


def current() -> Context | None:
    """Return the context of a variable, or else the stored one; None if there is neither.

    `RAFTREG_DIR` counts as a context only if it has the files of a person.

    Raises:
        ConfigurationError: It does not exist, or both variables are set.
    """
    name, directory = os.environ.get(CONTEXT_VARIABLE), os.environ.get(DIRECTORY_VARIABLE)
    if name == "" and not directory:  # a script's unset variable must not choose the selection
        return named(name, CONTEXT_VARIABLE)
    if name and directory:
        raise variables_conflict(DIRECTORY_VARIABLE)
    if directory:
        found = Context(directory, client_file.host_directory(), DIRECTORY_VARIABLE)
        return found if found.file().is_of_person else None
    name, cause = (name, CONTEXT_VARIABLE) if name else stored(client_file.user_directory())
    return named(name, cause) if name else None


def variables_conflict(other: str) -> ConfigurationError:
    """Return the error for a variable that contradicts `RAFTREG_CONTEXT`."""
    both = " and ".join(f"{name}={os.environ[name]!r}" for name in (CONTEXT_VARIABLE, other))
    return ConfigurationError(f"{both} each choose a registry, so nothing was sent: unset one")


@functools.cache
def stored(home: Path) -> tuple[str, str]:
    """Return the name that is selected in the user's directory, or else the default; "" for none.

    A process reads it once, so that `raftreg context use` can't divide a program between
    registries. The name outlasts its context, so that no other one takes its place.

    Raises:
        ConfigurationError: The selection can't be read.
    """
    if os.path.lexists(path := home / SELECTION):
        try:
            return path.read_text(errors="replace").strip(), "selection"
        except OSError as error:
            raise ConfigurationError(f"{path}: {error.strerror}") from None
    own = (name for name, directory in joined().items() if directory == home)
    return client_file.linked_name(home) or next(own, ""), "default"
