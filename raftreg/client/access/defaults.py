"""Finds address, CA and token for commands, sidecars and Python clients.

The order is: arguments, variables, the `client.toml` of the context, and that of the host.
Clients that are given no address all use one registry, or are refused. Otherwise a program could
register at `raftreg dev` and write its keys to production. `dev` is not preferred, since a script
would reach production as soon as `dev` has stopped.
"""

import os
from collections.abc import Sequence
from ssl import SSLContext
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from raftreg.client.access import contexts
from raftreg.client.access.client_file import (
    DIRECTORY_VARIABLE,
    ClientFile,
    host_directory,
    read_client_file,
)
from raftreg.client.access.contexts import CONTEXT_VARIABLE, DEV, HOST, LOCAL_ADDRESS, Context
from raftreg.client.access.dev_lock import is_dev_running
from raftreg.client.access.tokens import TokenFile, TokenSource, token_source
from raftreg.client.retry import base_url
from raftreg.client.tls import ClientTls, TlsOptions
from raftreg.errors import ConfigurationError

#: The first variable that is set wins.
ADDRESS_VARIABLES: Final = ("RAFTREG_HTTP_ADDR", "CONSUL_HTTP_ADDR")
LOCAL_AGENT: Final = "127.0.0.1"  #: port 8500, or 8501 for HTTPS


class Target(Struct, frozen=True):
    """The addresses that a client calls, and its credentials.

    Attributes:
        file: The file that decides about the token; None if none does.
        context: The current context, if the addresses lead there; None for `is_local`.
    """

    addresses: Sequence[str]
    tls: SSLContext | TlsOptions | ClientTls
    token: TokenSource
    file: ClientFile | None = None
    context: Context | None = None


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
        ConfigurationError: An address, a variable, a context or a file is invalid. Or the client
            might use another registry than the other clients of this user.
    """
    tls = TlsOptions.from_environment() if tls is None else tls
    source = token_source(token, token_file)
    given = _listed(addresses)
    if addresses is not None and token is not None and not is_command:
        return Target(given or [], tls, source or str)
    is_plain = isinstance(tls, TlsOptions) and not tls.enabled  # else no file gives the address
    context = _context(given, tls=not is_plain)
    if given is None:
        _require_one_registry(context, is_local=is_local or not is_plain)
    if not isinstance(tls, TlsOptions) or (given and token is not None and not is_command):
        return Target([LOCAL_AGENT] if given is None else given, tls, source or str)
    files = _files(context, is_local=is_local)
    if given is None:
        default = f"{LOCAL_AGENT}:{8501 if tls.enabled else 8500}"
        given = _split(default if tls.enabled else files[0].http_addr or default)
    elif _is_by_localhost(_urls(given, tls=tls.enabled), files[-1]):
        given = [files[-1].http_addr]  # another user could listen at ::1
    urls = _urls(given, tls=tls.enabled)
    own = next((f for f in files if f.http_addr and set() < urls <= _urls_of(f)), None)
    file = own or (files[0] if is_command else ClientFile())
    same = ("", own.ca_file, own.tls_server_name) if own else ("",)  # variables may repeat them
    is_other = tls.ca_path or tls.ca_file not in same or tls.server_name not in same
    has_ca = bool(file.ca_file) and tls.verify and not is_other
    if has_ca:
        tls = replace(tls, ca_file=file.present_ca_file(), server_name=file.tls_server_name)
    is_trusted = all(has_ca if url.startswith("https:") else own for url in urls)
    leads_there = urls <= _urls_of(files[0]) or (is_trusted and file is files[0])
    context = context if leads_there and not is_local else None
    if source or not is_trusted:
        return Target(given, tls, source or str, context=context)
    return Target(given, tls, TokenFile(file.present_token_file), file, context)


def _context(given: Sequence[str] | None, *, tls: bool) -> Context | None:
    """Return the current context. With an address, a stored name may be invalid.

    Raises:
        ConfigurationError: See `contexts.current`. Or a variable has another registry's address.
    """
    is_named = bool(os.environ.get(CONTEXT_VARIABLE))
    try:
        context = contexts.current()
    except ConfigurationError:
        if given is None or is_named:
            raise
        return None
    is_twice = is_named and given == _listed(None)
    if context and given and is_twice and not _urls(given, tls=tls) <= _urls_of(context.file()):
        raise contexts.variables_conflict(next(filter(os.environ.get, ADDRESS_VARIABLES)))
    return context


def _require_one_registry(context: Context | None, *, is_local: bool) -> None:
    """Raise `ConfigurationError` unless there is one default, with an agent if that is needed."""
    if (named := os.environ.get(DIRECTORY_VARIABLE)) and not host_directory().is_dir():
        raise ConfigurationError(
            f"{DIRECTORY_VARIABLE}: there is no directory '{host_directory()}'"
        )
    if context is None:
        return
    files = _files(context)
    own, host = files[0], files[-1]
    is_beside_host = own is not host
    if is_beside_host and host.http_addr and own.shares_cluster(host):
        return
    if context.cause == "default" and (host.http_addr or is_dev_running()):
        other = (
            f"the cluster of this host, at {host.http_addr}" if host.http_addr else "`raftreg dev`"
        )
        raise ConfigurationError(
            "two registries could be meant, so nothing was sent. Choose one:\n"
            f"  {other}: raftreg context use {HOST if host.http_addr else DEV}\n"
            f"  the cluster that you have joined, at {own.http_addr}: "
            f"raftreg context use {context.name}"
        )
    if is_local and (is_beside_host or own.is_of_person):
        local = HOST if is_beside_host and host.http_addr else DEV
        raise ConfigurationError(
            f"this needs an agent on this machine, but you have joined the cluster at "
            f"{own.http_addr} as a person, without one. Nothing was sent.\n"
            "To use a local agent or `raftreg dev` for everything: "
            + (f"unset {DIRECTORY_VARIABLE}; " if named else "")
            + f"export {CONTEXT_VARIABLE}={local}"
        )


def _files(context: Context | None, *, is_local: bool = False) -> list[ClientFile]:
    """Return the file of a person if one counts, and the local one, which may be empty."""
    if context and context.directory in (None, host_directory()):
        return [context.file()]
    return (
        [context.file(), read_client_file()] if context and not is_local else [read_client_file()]
    )


def _urls_of(file: ClientFile) -> set[str]:
    return _urls(_split(file.http_addr or LOCAL_ADDRESS))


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
