"""Entries and catalog rows of an outside service. Pure.

`add` writes the entries before the instance, and `remove` deletes them after it. So an instance
never exists without its intentions and its TLS settings, wherever a command is interrupted.
"""

import shlex
from collections.abc import Sequence
from typing import Any, Final, cast
from urllib.parse import SplitResult, urlsplit

import msgspec

from raftreg.config.addresses import bracketed, is_address, join_host_port
from raftreg.core.changes import fold
from raftreg.core.config.common_rules import WILDCARD
from raftreg.core.config.entries import TERMINATING_GATEWAY
from raftreg.core.config.entries.gateway_effects import EXTERNAL
from raftreg.core.config.intentions import matching_destination
from raftreg.core.config.outside_services import diverted_by, scheme_of, wants_tls
from raftreg.errors import Conflict, InvalidRequest
from raftreg.model import EXTERNAL_META, OUTSIDE_NODE_PREFIX, TLS_MARK
from raftreg_cli.config.draft import Draft, Json
from raftreg_cli.config.names import dns_name

ENTRY: Final = (TERMINATING_GATEWAY, EXTERNAL)
_PORTS: Final = {"tcp": 0, "http": 80, "https": 443, "grpc": 0, "grpcs": 443}
_MARK: Final = "Created by raftreg external add"
_CHECK_TIMES: Final = {"Interval": "10s", "Timeout": "5s"}


class Target(msgspec.Struct, frozen=True):
    """The URL of an outside service."""

    scheme: str
    host: str
    port: int

    @property
    def has_tls(self) -> bool:
        """True if the sidecars of the callers add TLS."""
        return self.scheme in ("https", "grpcs")

    def __str__(self) -> str:
        port = "" if self.port == _PORTS.get(self.scheme) else f":{self.port}"
        return f"{self.scheme}://{bracketed(self.host)}{port}"


class Wanted(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments of `add`.

    Attributes:
        name: Name of the service, in lower case.
        trust: Path of the trusted certificates; "": not given.
        check: URL of an HTTP check; "": not given; None: no check.
    """

    name: str
    target: Target
    callers: tuple[str, ...] = ()
    trust: str = ""
    check: str | None = ""


def target_of(url: str) -> Target:
    """Parse the URL of a service. The text of an `InvalidRequest` never repeats it."""
    parts, target = _parsed(url, "URL", tuple(_PORTS))
    if parts.path not in ("", "/") or parts.query or parts.fragment:
        raise InvalidRequest("URL has only scheme, host and port: callers send path and query")
    if not target.port:
        raise InvalidRequest(f"this URL needs a port, as in {target.scheme}://HOST:PORT")
    return target


def check_url(url: str) -> str:
    """Return the URL of an HTTP check with its host as `dns_name`."""
    parts, target = _parsed(url, "--check-http", ("http", "https"))
    return f"{target}{parts.path or '/'}{parts.query and '?'}{parts.query}"


def _parsed(url: str, what: str, schemes: Sequence[str]) -> tuple[SplitResult, Target]:
    # Anywhere, as a password with "/" or "?" ends the host early.
    if "@" in url:
        raise InvalidRequest(
            f"{what} must not contain a user or password ('@'): the catalog does not keep secrets"
        )
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        raise InvalidRequest(f"{what} has an invalid host or port") from None
    if parts.scheme not in schemes or not parts.hostname:
        choices = " or ".join(f"{each}://HOST" for each in schemes)
        raise InvalidRequest(f"{what} must begin with {choices}")
    if port == 0 or not url.isprintable() or " " in url:
        raise InvalidRequest(f"{what} has the port 0, a space or a control character")
    host = parts.hostname if is_address(parts.hostname) else dns_name(parts.hostname)
    return parts, Target(parts.scheme, host, port or _PORTS[parts.scheme])


def is_own(name: str, row: Json) -> bool:
    """Return whether a health entry is the instance that `add` registers."""
    return (fold(row["Node"]["Node"]), row["Service"]["ID"]) == (OUTSIDE_NODE_PREFIX + name, name)


def has_agent(node: Json) -> bool:
    """Return whether a node has an id, as those of agents do, and is not marked as external."""
    return bool(node.get("ID")) and (node.get("Meta") or {}).get(EXTERNAL_META) != "true"


def add(draft: Draft, wanted: Wanted, rows: Sequence[Json]) -> None:
    """List a service, and write its protocol and intentions.

    Args:
        draft: Has `ENTRY`, and `keys_of` the service.
        wanted: The service.
        rows: Its health entries.

    Raises:
        Conflict: The name is in use, the service would lose its TLS, or an intention contradicts.
    """
    name, target = wanted.name, wanted.target
    for row in rows:
        node = row["Node"]["Node"]
        if has_agent(row["Node"]):
            raise Conflict(
                f"{name} is a service with an instance on {node}: use another NAME, or "
                "deregister that instance"
            )
        if not is_own(name, row):
            draft.warnings.append(f"{name} has another instance, on {node}. It also gets calls.")
    _list(draft, wanted, any(TLS_MARK in (row["Service"].get("Meta") or {}) for row in rows))
    own = draft.table().own_protocol(name)
    protocol = target.scheme.removesuffix("s")
    if not own or scheme_of(own, has_tls=False) != protocol:
        draft.set_protocol(name, protocol)
    _admit(draft, wanted)


def _admit(draft: Draft, wanted: Wanted) -> None:
    name = wanted.name
    if wanted.callers and WILDCARD not in wanted.callers:
        draft.deny_others(name, _MARK)
    draft.allow(wanted.callers, name, _MARK)
    allowed = callers_of(draft, name)
    if WILDCARD in allowed and not wanted.callers:
        draft.warnings.append(f"Every service may call {name}. --allow admits only some.")
    elif not allowed:
        draft.warnings.append(f"No service may call {name} yet: repeat this with --allow SERVICE.")


def _list(draft: Draft, wanted: Wanted, is_marked: bool) -> None:
    name, target = wanted.name, wanted.target
    services: list[Json] = draft.body(*ENTRY).setdefault("Services", [])
    spellings = [each for each in services if fold(each["Name"]) == name]
    if not spellings:
        services.append({"Name": name})
    for linked in spellings or services[-1:]:
        if target.has_tls:
            is_moved = linked.get("SNI", target.host) != target.host
            if is_moved and (file := linked.pop("CAFile", "")) and not wanted.trust:
                draft.warnings.append(
                    f"The new host is verified by the system's roots, no longer by {file}. "
                    "--trust changes that."
                )
            linked["SNI"] = target.host
            if wanted.trust:
                linked["CAFile"] = wanted.trust
        elif is_marked or wants_tls(cast("Any", linked)):
            raise Conflict(
                f"{name} is called with TLS, and its callers may send secrets. To call it without, "
                f"run `raftreg external remove {name}` first"
            )


def callers_of(draft: Draft, name: str) -> list[str]:
    """Return the services that may send at least some requests; `*` for all others."""
    table = draft.table()
    named = {each.source for each in matching_destination(table, name)} | {WILDCARD}
    return [
        caller
        for caller, covering in draft.covering(sorted(named), name).items()
        if not any(each.action == "deny" for each in covering[:1])
    ]


def registration(wanted: Wanted, present: Json | None) -> Json:
    """Return the body for the catalog. `present` is the health entry of the instance, if any.

    An instance with the same address keeps its check, unless the command names another one.
    """
    name, target = wanted.name, wanted.target
    service: Json = {"ID": name, "Service": name, "Address": target.host, "Port": target.port}
    old = present["Service"] if present else {}
    is_same = all(old.get(field) == service[field] for field in ("Address", "Port"))
    if target.has_tls:
        service |= {"Meta": {TLS_MARK: "true"}, "Connect": {"Native": True}}
    body = {
        "Node": OUTSIDE_NODE_PREFIX + name,
        "Address": target.host,
        "NodeMeta": {EXTERNAL_META: "true"},
        "Service": service,
    }
    if wanted.check is None or (is_same and not wanted.check):
        return body
    probe = {"HTTP": wanted.check}
    if is_same and present and any(probe.items() <= _probe(c).items() for c in present["Checks"]):
        return body
    probe = probe if wanted.check else {"TCP": join_host_port(target.host, target.port)}
    check = {"CheckID": check_id(name), "Name": f"{name} is reachable", "ServiceID": name}
    return body | {"Check": check | {"Status": "passing", "Definition": probe | _CHECK_TIMES}}


def _probe(check: Json) -> Json:
    return check.get("Definition") or {}


def check_id(name: str) -> str:
    """Return the id of the check of a service."""
    return f"service:{name}"


def remove(draft: Draft, name: str, rows: Sequence[Json]) -> None:
    """Unlist a service, and delete the intentions that `add` has created.

    Raises:
        Conflict: Another instance or service would then get its calls without TLS and intentions.
    """
    entry = draft.body(*ENTRY)
    own = [each for each in entry.get("Services", ()) if fold(each["Name"]) == name]
    has_tls = any(map(wants_tls, own))
    is_marked = any(TLS_MARK in (row["Service"].get("Meta") or {}) for row in rows)
    if (has_tls or is_marked) and (what := diverted_by(draft.table(), name)):
        raise Conflict(
            f"callers of {name} may still send secrets, and these would follow {what} to another "
            "place: first change that entry, or remove it with `raftreg config delete KIND NAME`"
        )
    for row in rows if own else ():
        if not is_own(name, row) and (has_tls or not has_agent(row["Node"])):
            node, id_ = row["Node"]["Node"], row["Service"]["ID"]
            words = [id_] if has_agent(row["Node"]) else ["--node", node, id_]
            raise Conflict(
                f"{name} has another instance, on {node}, which would then get calls unchecked: "
                f"run `raftreg services deregister {shlex.join(words)}` first"
                f"{', on that host' if has_agent(row['Node']) else ''}"
            )
    if own:
        entry["Services"] = [each for each in entry["Services"] if each not in own]
    if entry == {"Services": []}:
        entry.clear()
    draft.revoke(name, _MARK)
