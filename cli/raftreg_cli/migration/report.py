"""The report of `raftreg bridge status`."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

import msgspec

from raftreg.wording import counted
from raftreg_cli.migration.hosts import Host, Hosts, copies
from raftreg_cli.migration.key_copies import LOST
from raftreg_cli.migration.plan import Side, compare
from raftreg_cli.output import printable

_NAMES_MAX: Final = 10


class KeyReport(msgspec.Struct, frozen=True, kw_only=True):
    """Owners of the shared keys.

    Attributes:
        prefixes: Prefixes that belong to raftreg; "" for all keys, sessions and locks.
        raftreg, consul: Number of keys by owner.
        lost: Number of writes in Consul that the bridge has undone.
    """

    prefixes: Sequence[str]
    raftreg: int
    consul: int
    lost: int


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """State of the move.

    Attributes:
        bridges: Running bridges: host and process.
        moved: Hosts with an agent of raftreg whose instances Consul's agent no longer has.
        not_moved: Other hosts of Consul, without its servers.
        servers: Servers of Consul.
        instances: Number of instances that raftreg shows.
        differing: Nodes whose copies are missing, outdated or superfluous.
        held: Copies with instances that a registry has lost.
        keys: Owners of keys; None if no keys are shared.
    """

    bridges: Sequence[str]
    moved: Sequence[str]
    not_moved: Sequence[str]
    servers: Sequence[str]
    instances: int
    differing: Sequence[str]
    held: Sequence[str]
    keys: KeyReport | None = None

    @property
    def needs_consul(self) -> bool:
        """True while hosts or keys need Consul."""
        return bool(self.not_moved) or bool(self.keys and "" not in self.keys.prefixes)


def report(
    hosts: Mapping[Side, Hosts], *, bridge: str, bridges: Sequence[str], now: float
) -> Report:
    """Compare both registries.

    Args:
        hosts: All hosts of both.
        bridge: Name of the bridge.
        bridges: Running bridges of this name.
        now: Seconds since 1970.
    """
    consul, own = _originals(hosts[Side.CONSUL]), _originals(hosts[Side.RAFTREG])
    plan = compare(hosts, bridge=bridge, now=now)
    remaining = {
        name
        for name, host in consul.items()
        if host.has_agent and (name not in own or (host.instances and host.is_alive))
    }
    servers = {name for name, host in consul.items() if host.is_server}
    return Report(
        bridges=sorted(bridges),
        moved=sorted(name for name in own if name not in remaining and not own[name].is_server),
        not_moved=sorted(remaining - servers),
        servers=sorted(servers),
        instances=sum(len(host.instances) for host in hosts[Side.RAFTREG].values()),
        differing=sorted({t.node for side in Side for t in plan.writes[side]}),
        held=sorted(c.name for side in Side for c in copies(hosts[side], bridge) if c.held_until),
    )


def _originals(hosts: Hosts) -> dict[str, Host]:
    return {name: host for name, host in hosts.items() if not host.bridge}


def text(found: Report, *, names_max: int = _NAMES_MAX) -> str:
    """Return the report as lines of text.

    Args:
        found: The report.
        names_max: Longest list of names.
    """

    def names(words: str, given: Sequence[str]) -> str:
        shown = ", ".join(given[:names_max])
        return f"{words}{shown}{', … (--all shows them)' if len(given) > names_max else ''}"

    total = len(found.moved) + len(found.not_moved)
    hosts = f"{len(found.moved)} of {total} moved"
    copied = "all on both sides"
    lines = [
        ("bridge", names("runs: ", found.bridges) if found.bridges else "does not run"),
        ("hosts", names(f"{hosts}; not moved: ", found.not_moved) if found.not_moved else hosts),
        (
            "services",
            f"{counted(found.instances, 'instance')}, "
            + (names("not yet equal: ", found.differing) if found.differing else copied),
        ),
    ]
    if found.held:
        lines.append(("held", names("a registry lost instances of ", found.held)))
    if found.keys:
        lines += _key_lines(found.keys, names)
    if found.needs_consul:
        users = [counted(len(found.not_moved), "host")] if found.not_moved else []
        if found.keys and "" not in found.keys.prefixes:
            users.append(f"{counted(found.keys.consul, 'key')}, sessions and locks")
        lines.append(("needed", f"Consul, by {' and '.join(users)}"))
    return "\n".join(f"{name:<9} {printable(line)}" for name, line in lines)


def _key_lines(
    keys: KeyReport, names: Callable[[str, Sequence[str]], str]
) -> Iterator[tuple[str, str]]:
    """Yield the lines about keys, each with its name."""
    shown = "all" if "" in keys.prefixes else names("", keys.prefixes)
    own = f"{keys.raftreg:,} ({shown})" if shown else "none"
    yield "keys", f"raftreg: {own}. Consul: {keys.consul:,}"
    if keys.lost:
        yield "lost", f"{counted(keys.lost, 'write')} in Consul of raftreg's keys, see {LOST}"
