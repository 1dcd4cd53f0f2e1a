"""The file `client.toml` of a host or a person, which `raftreg init` and `raftreg join` write."""

import functools
import os
import pwd
import re
from pathlib import Path
from typing import Final

import msgspec

from raftreg.errors import ConfigurationError

NAME: Final = "client.toml"
DIRECTORY: Final = Path("/etc/raftreg")
DIRECTORY_VARIABLE: Final = "RAFTREG_DIR"
#: Names of the token files beside it, and of the folder with the grants.
SERVER_TOKEN: Final = "management-token"
AGENT_TOKEN: Final = "host-token"
PERSON_TOKEN: Final = "token"
TOKENS: Final = "tokens"
#: The folder with the contexts, in the directory of a user.
CONTEXTS: Final = "contexts"
_DATA: Final = Path("/var/lib/raftreg")


class ClientFile(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Defaults of clients. Each is the option of the same name; "" means none."""

    http_addr: str = ""
    ca_file: str = ""
    tls_server_name: str = ""
    token_file: str = ""

    @property
    def is_of_server(self) -> bool:
        """True on a server."""
        return Path(self.token_file).name == SERVER_TOKEN

    @property
    def is_of_host(self) -> bool:
        """True on a server or an agent; False for the file of a person."""
        return self.is_of_server or Path(self.token_file).name == AGENT_TOKEN

    @property
    def is_of_person(self) -> bool:
        """True for the file of a person, which names servers and no agent."""
        return Path(self.token_file).name == PERSON_TOKEN and self.http_addr.startswith("https:")

    @property
    def is_owned(self) -> bool:
        """True if this user may read `token_file`."""
        return os.access(self.token_file, os.R_OK, effective_ids=True)

    def grant_file(self) -> str:
        """Return the file with the token that this user was granted; "" if there is none."""
        path = f"{self.token_file.rpartition('/')[0]}/{TOKENS}/{user_name()}"
        return path if self.token_file and os.access(path, os.R_OK, effective_ids=True) else ""

    def present_token_file(self) -> str:
        """Return `grant_file`, or else `token_file`; "" if this user may read neither."""
        return self.grant_file() or (self.token_file if self.is_owned else "")

    def present_ca_file(self) -> str:
        """Return `ca_file`, or its successor if this user may read the data of the host."""
        from raftreg.config.authority import current_ca  # noqa: PLC0415  # heavy; only for a file

        path = Path(self.ca_file)
        return self.ca_file and str(current_ca(path, data_directory(path.parent)))

    def shares_cluster(self, other: ClientFile) -> bool:
        """Return whether both files name one datacenter, and have a CA in common."""
        return self.tls_server_name == other.tls_server_name and bool(self._cas() & other._cas())

    def _cas(self) -> set[bytes]:
        """Return the certificates in `ca_file` and its successor; none if they can't be read."""
        from raftreg.config.authority import read_pem  # noqa: PLC0415  # heavy; only for a file

        try:
            files = [read_pem(Path(name)) or b"" for name in {self.ca_file, self.present_ca_file()}]
        except ConfigurationError:
            return set()
        return set(re.findall(rb"-BEGIN CERTIFICATE-+([^-]+)", b"".join(files)))


def host_directory() -> Path:
    """Return the directory with the files of this host."""
    return _followed(Path(os.environ.get(DIRECTORY_VARIABLE) or DIRECTORY))


@functools.cache  # `raftreg context use` changes the link, but not the registry of a process
def _followed(directory: Path) -> Path:
    return directory / CONTEXTS / name if (name := linked_name(directory)) else directory


def linked_name(directory: Path) -> str:
    """Return the name of the context to which `client.toml` in a directory links; "" if none."""
    try:
        target = (directory / NAME).readlink().parent
    except OSError:
        return ""
    return target.name if target.parent == Path(CONTEXTS) else ""


def data_directory(directory: Path) -> Path:
    """Return the data directory of the host whose other files are in a directory."""
    return _DATA if directory == DIRECTORY else directory / "data"


def user_directory() -> Path:
    """Return the directory with the files of a person."""
    default = os.path.expanduser("~/.config")  # noqa: PTH111  # a user may have no home
    return Path(os.environ.get("XDG_CONFIG_HOME") or default, "raftreg")


def user_name() -> str:
    """Return the name of the effective user; its number if it has none."""
    return _name_of(os.geteuid())


@functools.cache
def _name_of(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def read_client_file(directory: Path | None = None) -> ClientFile:
    """Read the file, by default that of the host. Without a readable one, all values are empty.

    Raises:
        ConfigurationError: The file is invalid.
    """
    path = (directory or host_directory()) / NAME
    if not os.access(path, os.R_OK, effective_ids=True):
        return ClientFile()
    from raftreg.config.files import decoded_file  # noqa: PLC0415  # heavy; only for a file

    try:
        return msgspec.convert(decoded_file(path, toml=True), ClientFile)
    except msgspec.ValidationError as error:
        raise ConfigurationError(f"{path}: {error}") from None
