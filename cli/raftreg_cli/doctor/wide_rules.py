"""Collects the stored rules that allow more than they name."""

from __future__ import annotations

from functools import partial

from raftreg.client.api import RegistryClient
from raftreg.client.options import segment
from raftreg.core.config.entries import SERVICE_INTENTIONS
from raftreg.errors import RaftregError
from raftreg.schema.config.ignored_limits import in_entry, in_rules
from raftreg_cli.doctor.facts import Unknown
from raftreg_cli.doctor.remote import ANSWER_S


async def wide_rules(client: RegistryClient) -> tuple[str, ...] | Unknown:
    """Describe the ignored limits of intentions and policies.

    The result is `Unknown` if none was found, and not everything could be read.
    """
    get = partial(client.request, "GET", deadline_s=ANSWER_S, repeat_s=0.0)
    found: list[str] = []
    try:
        for entry in (await get(f"/v1/config/{SERVICE_INTENTIONS}")).json():
            limits = in_entry(SERVICE_INTENTIONS, entry)
            found += (f"{SERVICE_INTENTIONS} {entry['Name']}: {each}" for each in limits)
        policies = await get("/v1/acl/policies", accept=(200, 401))  # 401: no access control
        for row in policies.json() if policies.status == 200 else ():
            rules = (await get(f"/v1/acl/policy/{segment(row['ID'])}")).json()["Rules"]
            found += (f"policy {row['Name']}: {each}" for each in in_rules(rules))
    except RaftregError as error:
        return tuple(found) or Unknown(error.message)
    return tuple(found)
