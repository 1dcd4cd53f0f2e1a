"""The rule for ports: on an address of the network a port has a protection, or `acl.open`. Pure."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from raftreg.config.acl import LOOKUP_TOKEN
from raftreg.config.addresses import is_loopback, join_host_port
from raftreg.config.processes import AgentSettings, DevSettings, ProcessSettings, ServerSettings
from raftreg.errors import ConfigurationError

OR_ACCEPT: Final = "or accept that with acl.open = true (RAFTREG_ACL_OPEN=true)"
#: A shorter secret was hardly made at random.
_SECRET_CHARS_MIN: Final = 16
_EVERYTHING: Final = "whoever reaches it can read and change everything"


def exposed_api(settings: ProcessSettings) -> str:
    """Return "host:port" of a listener that only access control can close; "" if there is none.

    Loopback, HTTPS with client certificates, and any port with `acl.open` need no access control.
    """
    if settings.acl.open:
        return ""
    https = () if settings.tls.verify_client else settings.https_hosts
    return _first(settings.http_hosts, settings.http_port) or _first(https, settings.https_port)


def default_token_is_local(settings: ProcessSettings) -> bool:
    """Return whether callers on the network do not get the default token.

    That also holds for one that was set by the API. An agent that has joined in a container gives
    its token for lookups to the other containers.
    """
    if settings.acl.default_token_local is None:
        is_shared = isinstance(settings, AgentSettings) and _default_file(settings) == LOOKUP_TOKEN
        return bool(exposed_api(settings)) and not is_shared
    return settings.acl.default_token_local


def refusal(settings: ProcessSettings) -> str:
    """Return why a process would admit strangers, and in a second line what to set; else "".

    `raftreg dev` implies `acl.open`.
    """
    if isinstance(settings, DevSettings) or not (found := list(_openings(settings))):
        return ""
    facts, remedies = zip(*found, strict=True)
    new = "For a new host, run `raftreg init` or `raftreg join`. Otherwise set"
    start = "Set" if _has_access_control(settings) else new
    return f"{'; '.join(facts)}.\n{start} {', and '.join(remedies)}; {OR_ACCEPT}"


def require_local_sidecar(client: str, *, is_open: bool) -> None:
    """Refuse the start of a sidecar through which strangers could call; see `refusal`."""
    if not (is_loopback(client) or is_open):
        raise ConfigurationError(
            f"client is {client}: whoever reaches that address can call as this service.\n"
            f"Set client = 127.0.0.1; {OR_ACCEPT}"
        )


def _openings(settings: ProcessSettings) -> Iterator[tuple[str, str]]:
    """Yield each unprotected port, with the settings that protect it."""
    if api := exposed_api(settings):
        yield from ((f"the API at {api} {fact}", remedy) for fact, remedy in _gaps(settings))
    if (
        isinstance(settings, ServerSettings)
        and not (settings.acl.open or settings.raft_is_protected)
        and (raft := _first([settings.bind], settings.raft_port))
    ):
        yield (
            f"Raft at {raft} has no key: anybody can join as a server",
            "encrypt_key_file on all servers at once",
        )


def _gaps(settings: ProcessSettings) -> Iterator[tuple[str, str]]:
    """Yield the ways in which a stranger gets rights at the API, with their remedies."""
    acl = settings.acl
    if not _has_access_control(settings):
        yield f"has no access control: {_EVERYTHING}", "acl.enabled = true"
    elif isinstance(settings, ServerSettings):
        if acl.enforce is False:
            yield f"is in audit mode: {_EVERYTHING}", "acl.enforce = true"
        if acl.default_policy == "allow":
            yield f"allows by default: {_EVERYTHING}", 'acl.default_policy = "deny"'
    own = ("initial_management",) if isinstance(settings, ServerSettings) else ()
    for name in (*own, "agent_recovery"):
        if 0 < len(getattr(acl.tokens, name)) < _SECRET_CHARS_MIN:
            yield "has a token that can be guessed", f"acl.tokens.{name} to a UUID"
    has_default = acl.tokens.default or _default_file(settings) not in {"", LOOKUP_TOKEN}
    if has_default and acl.default_token_local is None:
        remedy = "acl.default_token_local = true (false, if that is meant)"
        yield "gives the default token to whoever reaches it", remedy


def _has_access_control(settings: ProcessSettings) -> bool:
    """Return whether the settings ask for access control. A token of an agent does so, too."""
    acl = settings.acl
    if isinstance(settings, AgentSettings):
        has_token = acl.agent_token_file or acl.tokens.agent or settings.invitation_file
        return acl.enabled or bool(has_token)
    return acl.enabled


def _default_file(settings: ProcessSettings) -> str:
    return Path(settings.acl.default_token_file).name


def _first(hosts: Iterable[str], port: int) -> str:
    return next((join_host_port(host, port) for host in hosts if not is_loopback(host)), "")
