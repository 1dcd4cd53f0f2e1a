"""Requests of a host with an invitation. It verifies a server before it sends the secret."""

import asyncio
import datetime
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from raftreg.client.api import RegistryClient
from raftreg.client.tls import ClientTls, TlsOptions
from raftreg.config.authority import AUTHORITY_FILE_BYTES_MAX, HTTPS_CA, read_pem
from raftreg.config.certificates import client_context, in_memory
from raftreg.errors import Forbidden, RaftregError, TlsFailed, Unreachable
from raftreg.runtime.clock import SystemClock
from raftreg.schema.access.joining import CA_PATH, JOIN_PATH, JoinBody, Welcome, Word
from raftreg.tls.fingerprints import is_known, replaces, with_sha256
from raftreg_cli.output import printable

_REASON_CHARS_MAX: Final = 200
_IN_BETWEEN: Final = (
    "It did not get the secret; check whether a proxy answers in the server's place"
)


class NotVerified(Forbidden):
    """An address of an invitation answers, but has not proved that it is a server."""


class NoServerReached(Unreachable):
    """No address of an invitation answers."""

    code = "no_server_reached"


class Inviter:
    """The cluster that has issued an invitation.

    Args:
        word: The invitation.
        timeout_s: Time limit of each step, with its retries.
        own_ca: File with the CAs of a host that has joined before. Only these verify a server then:
            the CA of an old invitation may have been replaced because its key has leaked.
    """

    def __init__(self, word: Word, timeout_s: float, own_ca: Path | None = None) -> None:
        self._own = (read_pem(own_ca) if own_ca else None) or b""
        self._word = word
        self._timeout_s = timeout_s
        self._tls: ClientTls | None = None

    async def is_own_cluster(self) -> bool:
        """Return whether `own_ca` knows the invitation's CA, or verifies one of its servers."""
        if not self._own or is_known(self._own, self._word.ca_sha256):
            return bool(self._own)
        try:
            self._tls = await self._find_server()
        except NotVerified, NoServerReached:
            return False
        return True

    async def client(self, token: str = "") -> RegistryClient:
        """Return a client for verified servers. Raises `NoServerReached` or `NotVerified`."""
        self._tls = self._tls or await self._find_server()
        return RegistryClient(
            self._word.addresses, token=token, timeout_s=self._timeout_s, tls=self._tls
        )

    async def knows(self, secret: str) -> bool:
        """Return whether a token has this secret. See `ask` for the errors."""
        if not secret:
            return False
        async with await self.client(secret) as client:
            try:
                await client.acl.own_token()
            except Forbidden:
                return False
        return True

    async def ask(
        self, node: str | None, secret: str, *, dry_run: bool, has_token: bool = False
    ) -> Welcome:
        """Ask a server to admit this host. With the same secret this can be repeated.

        Args:
            node: Name of this host; None for a person.
            secret: Secret of its token.
            dry_run: Only ask whether it would be admitted.
            has_token: Send no invitation, so that a token that was just revoked stays so.

        Raises:
            NoServerReached, NotVerified: The secret was not sent.
            RaftregError: The host is refused, or the cluster has no leader.
        """
        word = self._word
        shown = bytes(len(word.secret)) if has_token else word.secret
        body = JoinBody(secret=shown.hex(), node=node, token=secret, dry_run=dry_run)
        async with await self.client() as client:
            welcome: Welcome = (await client.request("PUT", JOIN_PATH, json=body)).json(Welcome)
        further = () if word.is_exclusive else welcome.https
        first = () if further and node is None else word.addresses  # a person follows the servers
        https = tuple(dict.fromkeys((*first, *further)))
        files = dict(welcome.files)
        if not is_known(files[HTTPS_CA], word.ca_sha256):
            files[HTTPS_CA] = replaces(word.ca_sha256) + files[HTTPS_CA]
        return msgspec.structs.replace(welcome, https=https, files=files)

    async def _find_server(self) -> ClientTls:
        """Return TLS that trusts only the cluster's CA, as soon as one address passes."""
        errors: dict[str, RaftregError] = {}
        verified: list[ClientTls] = []

        async def try_address(address: str) -> None:
            try:
                verified.append(await self._verified(address))
            except RaftregError as error:
                errors[address] = error
            else:
                for task in tasks:
                    task.cancel()

        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(try_address(each)) for each in self._word.addresses]
        if verified:
            return verified[0]
        for error in errors.values():
            if isinstance(error, NotVerified):
                raise error
        tried = "".join(
            f"\n  {each}: {printable(errors[each].message[:_REASON_CHARS_MAX])}"
            for each in self._word.addresses
        )
        raise NoServerReached(
            f"no server was reached:{tried}\nCheck that the servers run, and that no firewall "
            "closes these ports. `sudo raftreg invite --address NAME` on a server names another one"
        )

    async def _verified(self, address: str) -> ClientTls:
        """Get the CA from an address, and check that a server of it answers. No secret is sent.

        Raises:
            NotVerified: It has another CA, or its certificate is not valid.
            RaftregError: It does not answer.
        """
        async with self._client([address], TlsOptions(verify=False)) as client:
            offered = await client.request("GET", CA_PATH, body_bytes_max=AUTHORITY_FILE_BYTES_MAX)
        ca = self._own or with_sha256(offered.body, self._word.ca_sha256)
        if not ca:
            raise NotVerified(
                f"{address} has another CA than the invitation names. If the cluster was set up "
                f"anew, get a new invitation. {_IN_BETWEEN}"
            )
        with in_memory(ca) as file:
            context = client_context(ca_file=file, further_names=[self._word.server_name])
        tls = ClientTls(enabled=True, context=lambda: context)
        async with self._client([address], tls) as client:
            try:
                await client.request("GET", CA_PATH, repeat_s=0.0)
            except TlsFailed as error:
                raise NotVerified(_explained(error.message)) from error
        return tls

    def _client(self, addresses: Sequence[str], tls: ClientTls | TlsOptions) -> RegistryClient:
        return RegistryClient(addresses, token="", timeout_s=self._timeout_s, tls=tls)


def _explained(failure: str) -> str:
    """Return the text for a server that has named the right CA, but can't be verified."""
    fact = printable(failure.partition(";")[0])
    if "expired" not in fact and "not valid yet" not in fact:
        return f"{fact}. {_IN_BETWEEN}"
    now = datetime.datetime.fromtimestamp(SystemClock().wall(), datetime.UTC)
    return (
        f"{fact}. The clock of this host shows {now:%Y-%m-%d %H:%M} UTC: correct it if that is "
        "wrong, and otherwise the clock or the certificate of the server"
    )
