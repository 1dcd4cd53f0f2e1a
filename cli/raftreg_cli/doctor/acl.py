"""Collects the state of access control from the servers."""

from typing import Any

from raftreg.client.api import RegistryClient
from raftreg.client.options import segment
from raftreg.core.access.records import ANONYMOUS_ID
from raftreg.core.access.rights import Level
from raftreg.core.access.rules import parse_rules
from raftreg.errors import RaftregError
from raftreg_cli.doctor.facts import Access, Unknown
from raftreg_cli.doctor.remote import ANSWER_S


async def access_of(client: RegistryClient) -> Access | Unknown:
    """Return the state of access control; parts that the token may not read are `Unknown`."""
    try:
        state = await _get(client, "mode")
    except RaftregError as error:
        return Unknown(error.message)
    mode, denials = state["Mode"], None
    writes: tuple[str, ...] | Unknown = ()
    if mode != "off":
        try:
            denials = sum(each["Times"] for each in await _get(client, "denials"))
            writes = await _anonymous_writes(client)
        except RaftregError as error:
            writes = Unknown(error.message)
    return Access(
        mode=mode,
        allows_by_default=state["DefaultPolicy"] == "allow",
        denials=denials,
        anonymous_writes=writes,
    )


async def _anonymous_writes(client: RegistryClient) -> tuple[str, ...]:
    """Return the kinds of objects that the anonymous token may change, by its policies.

    Raises:
        RaftregError: The token may not read tokens and policies.
    """
    token = await _get(client, f"token/{ANONYMOUS_ID}")
    roles = [await _get(client, f"role/{segment(each['ID'])}") for each in token.get("Roles") or ()]
    grants = [token, *roles]
    found = {"service" for each in grants if each.get("ServiceIdentities")}
    found |= {"node" for each in grants if each.get("NodeIdentities")}
    for link in [link for each in grants for link in each.get("Policies") or ()]:
        policy = await _get(client, f"policy/{segment(link['ID'])}")
        rules = parse_rules(policy["Rules"])
        found |= {rule.resource.value for rule in rules if rule.level is Level.WRITE}
    return tuple(sorted(found))


async def _get(client: RegistryClient, path: str) -> Any:
    """Return the JSON of a response of the API for access control."""
    response = await client.request("GET", f"/v1/acl/{path}", deadline_s=ANSWER_S, repeat_s=0.0)
    return response.json()
