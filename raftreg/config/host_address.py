"""The address that a process announces if its settings name none."""

import socket
from collections.abc import Callable

from msgspec.structs import replace

from raftreg.config import interfaces
from raftreg.config.addresses import is_address, is_loopback, is_wildcard, split_host_port
from raftreg.config.processes import DevSettings, ProcessSettings, ServerSettings
from raftreg.errors import ConfigurationError


def with_host_address[T: ProcessSettings](
    settings: T, *, has_bind: bool, warn: Callable[[str], None]
) -> T:
    """Return the settings with an address at which other hosts reach this one.

    A process stays on loopback if its settings say so, or if nothing in them concerns another host.

    Args:
        settings: Settings as they were given.
        has_bind: `bind` was given.
        warn: Called with a sentence if other hosts will not reach this process.

    Raises:
        ConfigurationError: `bind` means all interfaces, and no address is the best one.
    """
    if is_wildcard(settings.bind) and not settings.advertise:
        return replace(settings, advertise=_for_wildcard(settings))
    if isinstance(settings, DevSettings):
        return settings
    if has_bind or settings.advertise:
        if is_loopback(settings.address) and any(map(is_address, _remote_servers(settings))):
            warn(_unreachable(settings))
    else:
        settings = replace(settings, found_address=_found(settings, warn))
    if has_bind or is_loopback(settings.address) or not isinstance(settings, ServerSettings):
        return settings
    return _with_raft_address(settings, warn)


def _remote_servers(settings: ProcessSettings) -> list[str]:
    """List the servers in `join` but for loopback: addresses, and names that do not resolve."""
    hosts = [split_host_port(address, 1)[0] for address in settings.join]
    found = interfaces.resolved([host for host in hosts if not is_loopback(host)])
    return [host for host in found if not (is_loopback(host) or is_wildcard(host))]


def _towards(servers: list[str], versions: tuple[int, ...]) -> str:
    """Return the address on the route to the first server that has one, else `own_address`.

    In Docker Swarm the servers' name resolves only once they are healthy, and the default route
    leads to a bridge of one machine. The container's host name has its address for other machines.
    """
    for server in filter(is_address, servers):
        if (6 if ":" in server else 4) in versions and (found := interfaces.source_for(server)):
            return found
    is_unresolved = servers and not any(map(is_address, servers))
    named = interfaces.resolved([socket.gethostname()]) if is_unresolved else ()
    return interfaces.own_address(versions, named)


def _for_wildcard(settings: ProcessSettings) -> str:
    """Return an address of the IP family of `bind`. Raises `ConfigurationError` without one."""
    if found := _towards(_remote_servers(settings), (6,) if ":" in settings.bind else (4,)):
        return found
    seen = ", ".join(each.address for each in interfaces.addresses() if each.is_forwardable)
    raise ConfigurationError(
        f"bind is {settings.bind}: set the address for other hosts with --advertise ADDR "
        f"(found here: {seen or 'none'})"
    )


def _found(settings: ProcessSettings, warn: Callable[[str], None]) -> str:
    """Return the address of a process without `bind` and `advertise`; "" for loopback."""
    servers = _remote_servers(settings)
    # Without `join`, an API that is open to the network shows that other hosts will join this one.
    hosts = () if settings.join else (*settings.http_hosts, *settings.https_hosts)
    opened = [host for host in hosts if not interfaces.is_local_only(host)]
    if not (servers or opened):
        return ""
    single = [host for host in opened if not is_wildcard(host)]
    found = single[0] if single else _towards(servers, (4, 6))
    if not found:
        warn(_unreachable(settings))
    return found


def _with_raft_address[T: ProcessSettings](settings: T, warn: Callable[[str], None]) -> T:
    """Open the Raft port of a server without `bind` to the network, if that port is protected."""
    assert isinstance(settings, ServerSettings)
    address = settings.address
    if settings.raft_is_protected:
        is_own = any(each.address == address for each in interfaces.addresses())
        # A server without `join` may also be joined on loopback.
        wildcard = "::" if ":" in address else "0.0.0.0"
        bind = address if is_own and settings.join else wildcard
        return replace(settings, bind=bind, advertise=address)
    if settings.join or settings.bootstrap_expect != 1:
        warn(
            f"servers on other hosts can't reach this one: its Raft port stays on {settings.bind}, "
            "since it is not protected; set encrypt_key_file, or bind"
        )
    return settings


def _unreachable(settings: ProcessSettings) -> str:
    return (
        f"this host announces {settings.address}, at which other hosts can't reach its services: "
        "set bind or advertise to its address in the network"
    )
