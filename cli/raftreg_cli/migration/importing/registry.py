"""Reads access control, configuration entries and prepared queries of a registry."""

from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from raftreg.client.api import RegistryClient
from raftreg.client.failures import error_text
from raftreg.client.options import segment
from raftreg.core.access.records import ANONYMOUS_ID
from raftreg.core.config.entries import KINDS, SERVICE_INTENTIONS
from raftreg.errors import Forbidden, RaftregError
from raftreg_cli.migration.importing.denials import with_default_deny
from raftreg_cli.migration.importing.objects import Kind, Row
from raftreg_cli.migration.importing.plan import Objects, Write
from raftreg_cli.migration.plan import Side
from raftreg_cli.permissions import ACL_OFF, denied, listed

#: Consul 1.8 answers so with status 500, later versions with 400.
_UNKNOWN_KIND: Final = "invalid config entry kind"
#: Consul 1.9 and newer answers so with status 500 while its service mesh is off.
_MESH_OFF: Final = "Connect must be enabled"
#: Kinds of Consul that raftreg lacks. They are read to report their entries as not possible.
_OTHER_KINDS: Final = ("file-system-certificate",)
#: A token with all these permissions may also read secrets, and write everything.
_NEEDED: Final = ("acl", "operator", "service", "intention", "query")
#: Resources whose rules hide single objects.
_HIDDEN_BY: Final = {Kind.ENTRY: ("service", "intention"), Kind.QUERY: ("query",)}


class Found(msgspec.Struct, frozen=True, kw_only=True):
    """Objects of a registry.

    Attributes:
        objects: By kind.
        has_access_control: Access control is on. Otherwise there are no tokens, policies and roles.
        allows: An object that no rule mentions is accessible; None if this is unknown.
    """

    objects: Objects
    has_access_control: bool
    allows: bool | None = None


async def check_token(client: RegistryClient, side: Side) -> None:
    """Check that a token may read and write everything.

    Raises:
        Forbidden: It may not. The registry would leave objects out.
    """
    lacking = await denied(client, "write", [(kind, "") for kind in _NEEDED])
    if lacking:
        raise Forbidden(
            f"the token for {side.title} needs the policy global-management: "
            f"it lacks {', '.join(f'{kind}:write' for kind, _ in lacking)}"
        )


async def check_complete(client: RegistryClient, gone: Iterable[Write]) -> None:
    """Check that Consul has left nothing out of its lists. Before 1.11 it does not say so.

    Args:
        client: The client that has read them.
        gone: Imported objects that the lists lack.

    Raises:
        Forbidden: A rule of the token hides objects.
    """
    names = {
        (resource, each.body["Name"])
        for each in gone
        for resource in _HIDDEN_BY.get(each.kind, ())
        if each.body["Name"]
    }
    hidden = await denied(client, "read", names)
    if hidden or client.was_filtered:
        raise Forbidden(
            f"the token for Consul may not read {listed(hidden) or 'all objects'}: "
            "use one that has only the policy global-management"
        )


async def read(client: RegistryClient, side: Side) -> Found:
    """Read all objects of a registry; those of Consul with their secrets and its default deny."""
    response = await client.request("GET", "/v1/acl/policies", accept=(200, ACL_OFF))
    is_on = response.status == 200
    objects: dict[Kind, Sequence[Row]] = {
        Kind.ENTRY: await _entries(
            client, (*KINDS, *(_OTHER_KINDS if side is Side.CONSUL else ()))
        ),
        Kind.QUERY: await client.query.list(),
    }
    if is_on:
        objects[Kind.POLICY] = await _each("policy", "ID", response.json(), client)
        objects[Kind.ROLE] = await client.acl.roles()
        methods = await _get(client, "/v1/acl/auth-methods")
        objects[Kind.METHOD] = await _each("auth-method", "Name", methods, client)
        objects[Kind.RULE] = await _get(client, "/v1/acl/binding-rules")
        tokens: Sequence[Row] = await client.acl.tokens()
        if side is Side.CONSUL:
            tokens = await _each("token", "AccessorID", tokens, client)
        objects[Kind.TOKEN] = tokens
    checked = "/v1/connect/intentions/check?source=raftreg-bridge&destination=raftreg-bridge"
    call = await _of_mesh(client, checked) if side is Side.CONSUL else None
    if call is not None and not call["Allowed"]:
        objects[Kind.ENTRY] = with_default_deny(objects[Kind.ENTRY])
    return Found(
        objects=objects,
        has_access_control=is_on,
        allows=await _allows(client, side) if is_on else None,
    )


async def with_secrets(client: RegistryClient, raftreg: Found, consul: Found) -> Found:
    """Add the secrets of Consul's tokens to the tokens of raftreg that have them.

    raftreg stores no secrets, but tells a caller which token is its own.
    """
    tokens = {row["AccessorID"]: row for row in raftreg.objects.get(Kind.TOKEN, ())}
    for row in consul.objects.get(Kind.TOKEN, ()):
        secret = row.get("SecretID", "")
        if row["AccessorID"] == ANONYMOUS_ID or not secret.isascii() or not secret.isprintable():
            continue
        try:
            accessor = (await client.acl.own_token(secret))["AccessorID"]
        except Forbidden:
            continue
        if accessor in tokens:
            tokens[accessor] = {**tokens[accessor], "SecretID": secret}
    objects = {**raftreg.objects, Kind.TOKEN: list(tokens.values())}
    return msgspec.structs.replace(raftreg, objects=objects)


async def _get(client: RegistryClient, path: str) -> Any:
    return (await client.request("GET", path)).json()


async def _of_mesh(client: RegistryClient, path: str) -> Any:
    """Return the JSON of a route of the service mesh; None if the mesh is off."""
    response = await client.request("GET", path, accept=(200, 500))
    if response.status == 200:
        return response.json()
    if _MESH_OFF in error_text(response.body):
        return None
    return await _get(client, path)  # repeats the request, and raises its error


async def _each(
    kind: str, id_field: str, rows: Iterable[Row], client: RegistryClient
) -> Sequence[Row]:
    """Read the objects of a list one by one, because lists lack rules and secrets.

    A token from before Consul 1.4 has no accessor for a while. It stays as it is in the list.
    """
    found = []
    for row in rows:
        if not row[id_field]:
            found.append(row)
            continue
        response = await client.request(
            "GET", f"/v1/acl/{kind}/{segment(row[id_field])}", accept=(200, 403, 404)
        )
        if response.status == 200:  # otherwise it was deleted meanwhile
            found.append(response.json())
    return found


async def _allows(client: RegistryClient, side: Side) -> bool | None:
    """Return whether the default policy is "allow"; None if the registry does not tell."""
    if side is Side.RAFTREG:
        return bool((await _get(client, "/v1/acl/mode"))["DefaultPolicy"] == "allow")
    settings = (await _get(client, "/v1/agent/self")).get("DebugConfig") or {}
    newer = settings.get("ACLResolverSettings") or {}
    policy = settings.get("ACLDefaultPolicy") or newer.get("ACLDefaultPolicy")
    return policy == "allow" if policy else None


async def _entries(client: RegistryClient, kinds: Iterable[str]) -> Sequence[Row]:
    """Return the configuration entries of those kinds that the registry knows.

    Consul before 1.9 has intentions of their own.
    """
    found: list[Row] = []
    for kind in kinds:
        response = await client.request("GET", f"/v1/config/{kind}", accept=(200, 400, 500))
        if response.status == 200:
            found += response.json()
        elif response.status == 500 and _UNKNOWN_KIND not in error_text(response.body):
            raise RaftregError(f"{kind} was not read: {error_text(response.body)}")
        elif kind == SERVICE_INTENTIONS:
            found += _of_intentions(await _get(client, "/v1/connect/intentions"))
    return found


def _of_intentions(rows: Iterable[Row]) -> Iterable[Row]:
    """Convert intentions to configuration entries, one for each called service."""
    sources: dict[str, list[Row]] = {}
    for row in rows:
        source = {"Name": row["SourceName"], "Action": row["Action"]}
        if row.get("Description"):
            source["Description"] = row["Description"]
        sources.setdefault(row["DestinationName"], []).append(source)
    return [
        {"Kind": SERVICE_INTENTIONS, "Name": name, "Sources": found}
        for name, found in sources.items()
    ]
