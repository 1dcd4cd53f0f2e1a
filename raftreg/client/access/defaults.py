"""Finds address, CA and token for commands, sidecars and Python clients.

The order is: arguments, variables, the `client.toml` of the user, and that of the host.
Clients that are given no address all use one registry, or are refused (ADR 68).
"""

import os
import shlex
from collections.abc import Sequence
from ssl import SSLContext
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from raftreg.client.access.client_file import (
    DIRECTORY_VARIABLE,
    ClientFile,
    host_directory,
    read_client_file,
    user_directory,
)
from raftreg.client.access.dev_lock import is_dev_running
from raftreg.client.access.tokens import TokenFile, TokenSource, token_source
from raftreg.client.retry import base_url
from raftreg.client.tls import ClientTls, TlsOptions
from raftreg.errors import ConfigurationError

#: The first variable that is set wins.
ADDRESS_VARIABLES: Final = ("RAFTREG_HTTP_ADDR", "CONSUL_HTTP_ADDR")
LOCAL_AGENT: Final = "127.0.0.1"  #: port 8500, or 8501 for HTTPS
_CHOOSE_LOCAL: Final = f"export {ADDRESS_VARIABLES[0]}={LOCAL_AGENT}:8500"


class Target(Struct, frozen=True):
    """The addresses that a client calls, and its credentials.

    Attributes:
        file: The file that decides about the token; None if none does.
    """

    addresses: Sequence[str]
    tls: SSLContext | TlsOptions | ClientTls
    token: TokenSource
    file: ClientFile | None = None


def find_target(
    addresses: str | Sequence[str] | None = None,
    tls: SSLContext | TlsOptions | ClientTls | None = None,
    token: str | None = None,
    token_file: str = "",
    *,
    is_local: bool = False,
    is_command: bool = False,
) -> Target:
    """Fill in the arguments that are None. A file's token goes only to its own cluster.

    Args:
        addresses: A list, or a text with commas between them.
        tls: Certificates for HTTPS.
        token: The token; "" for none.
        token_file: File with the token, if that is None.
        is_local: The client needs the agent of its host, and never uses the file of a person.
        is_command: The file's CA verifies any HTTPS address, which then also gets its token.
            Otherwise the file counts only for its own addresses.

    Raises:
        ConfigurationError: An address, a variable or a file is invalid. Or no address is
            given, and the client might use another registry than the other clients of this user.
    """
    tls = TlsOptions.from_environment() if tls is None else tls
    source = token_source(token, token_file)
    given = _listed(addresses)
    if given is None:
        is_plain = isinstance(tls, TlsOptions) and not tls.enabled  # else no file gives the address
        _require_one_registry(_files(is_local=False), is_local=is_local or not is_plain)
    if not isinstance(tls, TlsOptions) or (
        given is not None and token is not None and not is_command
    ):
        return Target([LOCAL_AGENT] if given is None else given, tls, source or str)
    files = _files(is_local=is_local)
    if given is None:
        default = f"{LOCAL_AGENT}:{8501 if tls.enabled else 8500}"
        given = _split(default if tls.enabled else files[0].http_addr or default)
    elif _is_by_localhost(_urls(given, tls=tls.enabled), files[-1]):
        given = [files[-1].http_addr]  # another user could listen at ::1
    urls = _urls(given, tls=tls.enabled)
    own = next(
        (f for f in files if f.http_addr and set() < urls <= _urls(_split(f.http_addr))), None
    )
    file = own or (files[0] if is_command else ClientFile())
    has_ca = (
        bool(file.ca_file) and tls.verify and not (tls.ca_file or tls.ca_path or tls.server_name)
    )
    if has_ca:
        tls = replace(tls, ca_file=file.present_ca_file(), server_name=file.tls_server_name)
    if source or not all(has_ca if url.startswith("https:") else own for url in urls):
        return Target(given, tls, source or str)
    return Target(given, tls, TokenFile(file.present_token_file), file)


def _require_one_registry(files: Sequence[ClientFile], *, is_local: bool) -> None:
    """Raise `ConfigurationError` unless there is one default, with an agent if that is needed."""
    if (named := os.environ.get(DIRECTORY_VARIABLE)) and not host_directory().is_dir():
        raise ConfigurationError(f"{DIRECTORY_VARIABLE}: there is no directory {named!r}")
    own, host = files[0], files[-1]
    is_beside_host = own is not host
    if is_beside_host and host.http_addr:
        if own.shares_cluster(host):
            return
        choice = f"export {DIRECTORY_VARIABLE}={shlex.quote(str(host_directory()))}"
        raise _ambiguous(own, f"the cluster of this host, at {host.http_addr}", choice)
    if is_beside_host and is_dev_running():
        raise _ambiguous(own, "`raftreg dev`", _CHOOSE_LOCAL)
    if is_local and (is_beside_host or own.is_of_person):
        raise ConfigurationError(
            f"this needs an agent on this machine, but you have joined the cluster at "
            f"{own.http_addr} as a person, without one. Nothing was sent.\n"
            f"To use a local agent or `raftreg dev` for everything: {_CHOOSE_LOCAL}"
        )


def _ambiguous(own: ClientFile, other: str, choice: str) -> ConfigurationError:
    return ConfigurationError(
        "two registries could be meant, so nothing was sent. Choose one:\n"
        f"  {other}: {choice}\n"
        f"  the cluster that you have joined, at {own.http_addr}: "
        f"export {DIRECTORY_VARIABLE}={shlex.quote(str(user_directory()))}"
    )


def _files(*, is_local: bool) -> list[ClientFile]:
    """Return the file of the user if it counts, and that of the host, which may be empty."""
    if is_local or os.environ.get(DIRECTORY_VARIABLE):
        return [read_client_file()]
    own = read_client_file(user_directory())
    return [own, read_client_file()] if own.http_addr else [read_client_file()]


def _is_by_localhost(urls: set[str], host: ClientFile) -> bool:
    """Return whether addresses name the agent of this host as `localhost`."""
    address, _, port = host.http_addr.partition(":")
    return address == LOCAL_AGENT and urls == {f"http://localhost:{port}"}


def _listed(addresses: str | Sequence[str] | None) -> Sequence[str] | None:
    """Return the given addresses, or those of the environment; None if there are neither."""
    if addresses is None:
        addresses = next(filter(None, map(os.environ.get, ADDRESS_VARIABLES)), None)
    return _split(addresses) if isinstance(addresses, str) else addresses


def _split(text: str) -> list[str]:
    return [each.strip() for each in text.split(",") if each.strip()] or [text]


def _urls(addresses: Sequence[str], *, tls: bool = False) -> set[str]:
    return {base_url(each, tls=tls) for each in addresses}
