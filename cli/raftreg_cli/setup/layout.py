"""The files of a host that `raftreg init` or `raftreg join` sets up, and who may read them."""

import enum
import fcntl
import grp
import hashlib
import os
import pwd
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raftreg.client.access import client_file
from raftreg.client.access.client_file import (
    AGENT_TOKEN,
    SERVER_TOKEN,
    TOKENS,
    data_directory,
)
from raftreg.config.acl import LOOKUP_TOKEN
from raftreg.config.authority import AUTHORITY_FILES, HTTPS_CA
from raftreg.decoding import file_text
from raftreg.errors import ConfigurationError, Conflict
from raftreg.runtime.durable import exists, make_directory_durably, replacing

#: Start of each text file that these commands write. They replace no file without it.
MARK: Final = "# Written by raftreg."
USER: Final = "raftreg"
KEY_FILE: Final = "encrypt.key"
#: File that describes the machine which has joined; see `copies`.
MACHINE: Final = "machine"
#: Modes of files: for everybody, for the process, and for the owner alone.
PUBLIC, PROCESS, PRIVATE = 0o644, 0o640, 0o600
#: Start of the name of a folder in the data directory with the files of a host that has left.
LEFT: Final = "left-"
_SYSTEMD_RUNS: Final = Path("/run/systemd/system")


class Role(enum.Enum):
    """The process of a host; the value is its command."""

    SERVER = "server"
    AGENT = "agent"

    @property
    def settings_file(self) -> str:
        """Name of its settings file."""
        return f"{self.value}.toml"

    @property
    def claim(self) -> str:
        """Start of its `client.toml`."""
        return f"{MARK} Commands on this {self.value} read it"

    @property
    def token_file(self) -> str:
        """Name of the file with the host's own token."""
        return SERVER_TOKEN if self is Role.SERVER else AGENT_TOKEN

    @property
    def files(self) -> tuple[str, ...]:
        """Names of all its files but `client.toml`."""
        keys = (*AUTHORITY_FILES, KEY_FILE) if self is Role.SERVER else (HTTPS_CA,)
        return (self.settings_file, self.token_file, LOOKUP_TOKEN, MACHINE, *keys)


_MACHINE_ID: Final = Path("/etc/machine-id")


@dataclass(frozen=True)
class Layout:
    """The directories of a host.

    `client.toml` is written first, and claims the `files` of one role. The settings are written
    last: a host that has them is set up.

    Attributes:
        config: Directory of settings, tokens and CAs.
        data: Data directory.
        has_systemd: systemd runs the process, as `USER`.
    """

    config: Path
    data: Path
    has_systemd: bool = False

    @classmethod
    def of(cls, directory: Path | None, *, writes: bool = True) -> Layout:
        """Return the layout for `--dir`; for None that of the system.

        Raises:
            ConfigurationError: The command `writes`, and this user may not.
        """
        if directory is not None and directory != client_file.DIRECTORY:
            return cls(directory.absolute(), data_directory(directory.absolute()))
        if writes and os.geteuid():
            raise ConfigurationError(
                f"only root may write {client_file.DIRECTORY}: run this command with sudo, or name "
                "a directory of your own with --dir"
            )
        return cls(
            client_file.DIRECTORY, data_directory(client_file.DIRECTORY), _SYSTEMD_RUNS.is_dir()
        )

    @property
    def client_file(self) -> Path:
        """Path of `client.toml`."""
        return self.config / client_file.NAME

    @property
    def claimed(self) -> Role | None:
        """The role for which `raftreg init` or `raftreg join` has begun to set up this host."""
        return next((role for role in Role if is_ours(self.client_file, role.claim)), None)

    def role(self) -> Role | None:
        """Return the role for which the host is set up; None if it is not, or only in part."""
        role = self.claimed
        return role if role and exists(self.config / role.settings_file) else None

    def present_data(self) -> list[Path]:
        """Return the files and folders in the data directory that `raftreg leave` moves aside."""
        paths = sorted(self.data.iterdir()) if exists(self.data) else []
        return [path for path in paths if not path.name.startswith((LEFT, "lost+found"))]

    def delete_grants(self) -> None:
        """Delete the files of `raftreg grant`. The folder may hold other files of an operator."""
        for path in (self.config / TOKENS).glob("*"):
            with suppress(KeyError):  # no user has this name
                if pwd.getpwnam(path.name).pw_uid == path.lstat().st_uid != os.geteuid():
                    path.unlink()

    def check_free(self, role: Role) -> None:
        """Check that the host can be set up, or is already, without the loss of any file.

        Raises:
            Conflict: It has the other role, or files that somebody else has written.
        """
        if self.claimed not in (None, role):
            other = "an agent" if role is Role.SERVER else "a server"
            raise Conflict(f"this host is {other} already: run `raftreg leave` first")
        if self.claimed:
            return
        names = (client_file.NAME, *(each.settings_file for each in Role), *role.files)
        paths = [self.config / name for name in names] + [self.data / "raft", self.data / "node-id"]
        if foreign := [str(path) for path in paths if os.path.lexists(path)]:
            raise Conflict(
                f"this host was set up by hand, and nothing was changed. To set it up anew, stop "
                f"its raftreg and move away: {', '.join(foreign)}"
            )
        # Any program may have a folder of this name.
        if self.data.parent == self.config and (present := self.present_data()):
            raise Conflict(
                f"{self.data} has other files, such as {present[0].name}, and nothing was changed: "
                "move them away, or name another --dir"
            )

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Create the directory of the settings, and keep other such commands out of it.

        Raises:
            Conflict: Another command has the lock.
            ConfigurationError: A file can't be used, here or in the block.
        """
        with explained_files():
            self.make_directory(self.config)
            handle = os.open(self.config, os.O_RDONLY | os.O_DIRECTORY)
            try:
                fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
                yield
            except BlockingIOError:
                raise Conflict(f"another raftreg uses {self.config}: wait until it ends") from None
            finally:
                os.close(handle)

    @staticmethod
    def make_directory(path: Path) -> None:
        """Create a directory that everybody may enter, unless it exists."""
        if not exists(path):
            make_directory_durably(path)
            path.chmod(0o755)

    def write(self, name: str | Path, content: str | bytes, mode: int) -> None:
        """Replace a file durably, unless it has this content. A relative name is in `config`."""
        path, data = self.config / name, content.encode() if isinstance(content, str) else content
        if exists(path) and path.read_bytes() == data:
            return
        with replacing(path, temporary=path.with_name(f".{path.name}.tmp")) as file:
            file.write(data)
            if mode == PROCESS and self.has_systemd:
                os.fchown(file.fileno(), -1, grp.getgrnam(USER).gr_gid)
            os.fchmod(file.fileno(), PRIVATE if mode == PROCESS and not self.has_systemd else mode)


def is_ours(path: Path, mark: str = MARK) -> bool:
    """Return whether a file begins with a mark, also after an editor has saved it."""
    try:
        return file_text(path.read_bytes()).lstrip().startswith(mark)
    except OSError, ValueError:
        return False


@contextmanager
def explained_files() -> Iterator[None]:
    """Turn an `OSError` of a block into a `ConfigurationError` that names the file."""
    try:
        yield
    except OSError as error:
        raise ConfigurationError(
            f"{error.filename or 'a file'}: {error.strerror}; mend that, and run this command again"
        ) from error


def machine_text() -> str:
    """Return the host name, and a hash of the machine's id, which machine-id(5) calls secret."""
    machine_id = b""
    with suppress(OSError):
        machine_id = _MACHINE_ID.read_bytes()
    return f"{socket.gethostname()}\n{hashlib.sha256(b'raftreg' + machine_id).hexdigest()}\n"
