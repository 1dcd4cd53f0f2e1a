"""Lets a person use a cluster from a machine without an agent, by an invitation."""

from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from raftreg.client.access import client_file, contexts
from raftreg.client.access.remedies import UNKNOWN_TOKEN
from raftreg.client.api import RegistryClient
from raftreg.client.tls import TlsOptions
from raftreg.config import token_in
from raftreg.config.authority import HTTPS_CA
from raftreg.core.access.invitations import invitation_id
from raftreg.core.access.records import hash_secret
from raftreg.errors import ConfigurationError, Conflict, RaftregError
from raftreg.runtime.clock import new_id
from raftreg.runtime.durable import exists
from raftreg.schema.access.joining import JOIN_PATH, Welcome, Word
from raftreg_cli.contexts import selection
from raftreg_cli.contexts.remote import FIXED, USER
from raftreg_cli.output import printable
from raftreg_cli.setup import texts
from raftreg_cli.setup.invited import Inviter
from raftreg_cli.setup.layout import MARK, PRIVATE, PUBLIC, Layout, is_ours

_CLAIM: Final = f"{MARK} Commands of this user read it. Invitation:"


class Person:
    """The files of a person. `client.toml` claims the others, so it comes first and goes last.

    Args:
        directory: Their directory, or one whose `client.toml` links to it.

    Attributes:
        name: Name of the context; "" if the directory is elsewhere.
    """

    def __init__(self, directory: Path) -> None:
        linked, home = client_file.linked_name(directory), client_file.user_directory().absolute()
        self.directory = (
            directory / client_file.CONTEXTS / linked if linked else directory
        ).absolute()
        self.name = (
            self.directory.name if self.directory.parent == home / client_file.CONTEXTS else ""
        )
        if self.directory == home:
            self.name = next((n for n, it in contexts.joined().items() if it.samefile(home)), "")
        self._layout = Layout(self.directory, self.directory)
        self._token, self._ca = self.directory / client_file.PERSON_TOKEN, self.directory / HTTPS_CA
        self._files = (self._token, self._ca, self._layout.client_file)

    @classmethod
    def invited(cls, word: Word, name: str | None) -> Person:
        """Return the context that has joined by an invitation, or else a new one.

        Args:
            word: The invitation.
            name: Name of the context; None: that of the datacenter.

        Raises:
            ConfigurationError, Conflict: The name is invalid, or taken.
        """
        joined, remedy = (
            contexts.joined(),
            "The invitation was not used: choose a name with --context NAME",
        )
        for present, directory in joined.items():
            if is_ours(directory / client_file.NAME, _claim(word)):
                if name not in (None, present):
                    raise Conflict(f"this invitation has made the context {present} already")
                return cls(directory)
        name = contexts.default_name(word.server_name) if name is None else name
        if not contexts.is_valid_name(name):
            raise ConfigurationError(
                f"a context can't be called {name!r}: a name has up to 63 lower-case letters, "
                f"digits, - and _, and is neither dev nor host. {remedy}"
            )
        if name in joined:
            raise Conflict(
                f"there is a context {name} already. {remedy}, or first run "
                f"`{contexts.CONTEXT_VARIABLE}={name} raftreg leave`"
            )
        return cls(client_file.user_directory() / client_file.CONTEXTS / name)

    @property
    def has_joined(self) -> bool:
        """True if `join` has written the files, or has begun to."""
        return is_ours(self._layout.client_file, _CLAIM)

    async def preview(self, word: Word, timeout_s: float) -> dict[str, str]:
        """Return the files without secrets that `join` would write, by path."""
        inviter, secret = self._prepared(word, timeout_s)
        welcome = await inviter.ask(None, secret, dry_run=True)
        return {str(self._layout.client_file): self._client_text(word, welcome)}

    async def join(self, word: Word, timeout_s: float) -> Welcome:
        """Write the files, and then use the invitation. A second run updates addresses and CA.

        The first context of a user becomes the default.

        Raises:
            RaftregError: The person is refused, or the directory has other files of these names.
        """
        layout = self._layout
        with layout.locked():
            inviter, secret = self._prepared(word, timeout_s)
            welcome = await inviter.ask(None, secret, dry_run=True)
            layout.write(layout.client_file, self._client_text(word, welcome), PUBLIC)
            layout.write(self._ca, welcome.files[HTTPS_CA], PUBLIC)
            layout.write(self._token, f"{secret}\n", PRIVATE)
            welcome = await inviter.ask(None, secret, dry_run=False)
            if not selection.stored_name() and list(contexts.joined()) == [self.name]:
                selection.link(self.name)
            return welcome

    async def leave(self, *, force: bool) -> None:
        """Revoke the token unless `force`, and delete the files. Raises `RaftregError`.

        The stored name stays while another cluster could take the place of this one.
        """
        with self._layout.locked():
            stored = selection.stored_name()
            if not force and exists(self._token):
                await self._revoke()
            for path in (*self.directory.glob(f".{self._token.name}.*.new"), *self._files):
                path.unlink(missing_ok=True)
            if not self.name:
                return
            if stored == self.name and set(contexts.known()) == {contexts.DEV}:
                selection.clear()
            elif stored:
                selection.link(stored)
            with suppress(OSError):  # it has other files
                self.directory.rmdir()

    async def _revoke(self) -> None:
        own = client_file.read_client_file(self.directory)
        tls = TlsOptions(ca_file=own.ca_file, server_name=own.tls_server_name)
        async with RegistryClient(own.http_addr, token=token_in(self._token), tls=tls) as client:
            try:
                await client.request("DELETE", JOIN_PATH)
            except RaftregError as error:
                if not error.message.startswith(UNKNOWN_TOKEN):  # revoked already
                    error.message += "; run this command again later, or leave anyway with --force"
                    raise

    def _prepared(self, word: Word, timeout_s: float) -> tuple[Inviter, str]:
        """Return the cluster, and the secret: that of an earlier run with this invitation."""
        present = [str(path) for path in self._files if exists(path)]
        if present and not is_ours(self._layout.client_file, _claim(word)):
            remedy = "run `raftreg leave`" if self.has_joined else f"move {', '.join(present)} away"
            raise Conflict(f"{self.directory} is in use: {remedy} first, or name another --dir")
        secret = token_in(self._token) if exists(self._token) else new_id()
        if present and not word.is_exclusive:  # its servers may have been replaced
            stored = client_file.read_client_file(self.directory).http_addr.replace("https://", "")
            word = replace(word, addresses=tuple({*word.addresses, *stored.split(",")} - {""}))
        return Inviter(word, timeout_s, self._ca), secret

    def _client_text(self, word: Word, welcome: Welcome) -> str:
        fixed = f"{FIXED}\n" if word.is_exclusive else ""
        return f"{_claim(word)}\n{USER}{printable(word.user)}\n{fixed}" + texts.toml_lines(
            {
                "http_addr": ",".join(f"https://{address}" for address in welcome.https),
                "ca_file": self._ca,
                "tls_server_name": word.server_name,
                "token_file": self._token,
            }
        )


def _claim(word: Word) -> str:
    return f"{_CLAIM} {invitation_id(hash_secret(word.secret.hex()))}"
