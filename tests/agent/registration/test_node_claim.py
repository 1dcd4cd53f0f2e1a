"""Agents that can't register: those with the node name of another, and of another datacenter."""

import shutil
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from raftreg.client.api import RegistryClient
from raftreg.config import AccessSettings
from raftreg.config.acl import AclTokens
from raftreg.core.access.records import Mode
from raftreg.model import ServiceInstance
from raftreg.schema.catalog.service_definition import ServiceDefinition
from raftreg_agent.expiry.lease import RENEW_PATH
from raftreg_agent.registration.node_claim import ClaimRefused
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.server.access_rig import token, turn_on

pytestmark = pytest.mark.usefixtures("virtual_time")

#: A running agent may rename these files while they are copied.
BEING_WRITTEN = shutil.ignore_patterns("*.tmp")

_WEB = ServiceDefinition(ServiceInstance(node="n1", id="web", name="web", port=80))


async def test_a_second_agent_ends_and_leaves_the_first_alone(eventually: Any) -> None:
    async with registry() as found, running(agent_of(found)) as first:
        await first.local.requests.register_service(_WEB)
        catalog = found.machine.state.catalog
        before, syncs = catalog.nodes["n1"], first.local.registrar.syncs_total
        namesake = agent_of(found, bind="127.0.0.2", lease_ttl_s=1.0)  # gives up soon
        with pytest.RaisesGroup(ClaimRefused, flatten_subgroups=True) as refused:
            async with running(namesake, leave=True) as second:
                await eventually(lambda: False)
        assert refused.value.exceptions[0].args == (
            f"node name 'n1' belongs to another agent ({before.address}, id {before.id}), "
            "which is alive: give this one another --node",
        )
        assert second.local.registrar.syncs_total == 0
        assert catalog.nodes["n1"] == before
        assert [row.id for row in catalog.services_of("n1")] == ["web"]
        assert first.local.registrar.syncs_total == syncs


async def test_an_agent_without_its_former_data_takes_the_name_over(eventually: Any) -> None:
    """The lease of its former self, which has another id, ends first; nobody cleans up."""
    async with registry(lease_ttl_s=1.0) as found:
        ids = []
        for address in ("127.0.0.1", "127.0.0.2"):
            async with running(agent_of(found, lease_ttl_s=1.0, bind=address)) as app:
                await eventually(lambda app=app: app.local.lease.renewals_total >= 2)
                row = found.machine.state.catalog.nodes["n1"]
                assert (row.id, row.address) == (app.local.node.id, address)
                ids.append(row.id)
        assert ids[0] != ids[1]


async def test_an_agent_that_replaces_another_waits_for_its_end(eventually: Any) -> None:
    """As when a container is replaced: the old one leaves while the new one starts.

    The new agent could refuse the name as soon as the old one renews its lease. It waits for longer
    than a lease lasts, and its log says so from the first moment on.
    """
    async with registry() as found, AsyncExitStack() as old, AsyncExitStack() as new:
        await old.enter_async_context(running(agent_of(found), leave=True))
        with capture_logs() as logs:
            app = await new.enter_async_context(running(agent_of(found, bind="127.0.0.2")))
            await eventually(lambda: any(row["event"] == "node_name_in_use" for row in logs))
        assert not app.local.lease.claim.refused.is_set()
        await old.aclose()
        nodes = found.machine.state.catalog.nodes
        await eventually(lambda: "n1" in nodes and nodes["n1"].id == app.local.node.id)


async def test_an_agent_of_another_datacenter_ends(eventually: Any) -> None:
    """The reason names both; nothing of it is registered."""
    async with registry() as found:
        with pytest.RaisesGroup(ClaimRefused, flatten_subgroups=True) as refused:
            async with running(agent_of(found, datacenter="dc2"), leave=True):
                await eventually(lambda: False)
        assert str(refused.value.exceptions[0]) == (
            "this agent is of datacenter 'dc2', and its servers are of 'dc1': set the same "
            "datacenter, or --join other servers"
        )
        assert "n1" not in found.machine.state.catalog.nodes


async def test_a_copied_data_directory_gets_an_id_of_its_own(
    tmp_path: Path, eventually: Any
) -> None:
    """As with copies of a virtual machine: two hosts with one id would delete each other."""
    async with registry() as found:
        nodes = found.machine.state.catalog.nodes
        async with running(agent_of(found, data_dir=str(tmp_path / "a"))) as first:
            await eventually(lambda: "n1" in nodes)
            shutil.copytree(tmp_path / "a", tmp_path / "b", ignore=BEING_WRITTEN)
            copy = agent_of(found, node="n2", data_dir=str(tmp_path / "b"))
            async with running(copy) as second:
                second.local.lease.claim._id_patience_s = 0.0
                await eventually(lambda: "n2" in nodes)
                assert "n1" in nodes
                renewed = first.local.lease.renewals_total
                await eventually(lambda: first.local.lease.renewals_total > renewed + 2)
                assert first.local.registrar.syncs_total == 1
                made = second.local.node.id
            assert nodes["n2"].id == made != nodes["n1"].id
        async with running(copy) as again:
            assert again.local.node.id == made


async def test_a_copy_with_the_same_name_ends_and_leaves_the_original_alone(
    tmp_path: Path, eventually: Any
) -> None:
    """Name and id are those of this host, so only the address shows that there are two."""
    async with (
        registry(lease_ttl_s=1.0) as found,
        running(agent_of(found, lease_ttl_s=1.0, data_dir=str(tmp_path / "a"))) as first,
    ):
        await eventually(lambda: first.local.lease.renewals_total >= 2)
        shutil.copytree(tmp_path / "a", tmp_path / "b", ignore=BEING_WRITTEN)
        copy = agent_of(found, lease_ttl_s=1.0, data_dir=str(tmp_path / "b"), bind="127.0.0.2")
        with pytest.RaisesGroup(ClaimRefused, flatten_subgroups=True) as refused:
            async with running(copy, leave=True) as second:
                await eventually(lambda: False)
        assert "a copy of 'n1' at 127.0.0.1" in str(refused.value.exceptions[0])
        assert second.local.registrar.syncs_total == 0
        assert found.machine.state.catalog.nodes["n1"].address == "127.0.0.1"
        await eventually(lambda: "host_cloned" in [row.code for row in first.local.problems.all()])


async def test_a_host_that_has_moved_is_no_copy(tmp_path: Path, eventually: Any) -> None:
    async with registry(lease_ttl_s=1.0) as found:
        nodes = found.machine.state.catalog.nodes
        for address in ("127.0.0.1", "127.0.0.2"):
            async with running(
                agent_of(found, lease_ttl_s=1.0, data_dir=str(tmp_path), bind=address)
            ) as app:
                await eventually(lambda app=app: app.local.lease.renewals_total >= 2)
                await eventually(lambda address=address: nodes["n1"].address == address)


async def test_a_copy_with_a_name_and_a_token_of_its_own_takes_a_new_id(
    tmp_path: Path, eventually: Any
) -> None:
    """Its token can neither see nor replace the node that has its id."""

    async def settings(node: str) -> Any:
        rules = f'node "{node}" {{ policy = "write" }} service_prefix "" {{ policy = "read" }}'
        acl = AccessSettings(tokens=AclTokens(agent=await token(found, rules)))
        return agent_of(found, node=node, data_dir=str(tmp_path / node), acl=acl)

    async with registry(acl=AccessSettings(enabled=True, enforce=False)) as found:
        await turn_on(found)
        nodes = found.machine.state.catalog.nodes
        async with running(await settings("n1")):
            await eventually(lambda: "n1" in nodes)
            shutil.copytree(tmp_path / "n1", tmp_path / "n2", ignore=BEING_WRITTEN)
            async with running(await settings("n2")):
                await eventually(lambda: "n2" in nodes)
                assert nodes["n1"].id != nodes["n2"].id


async def test_an_id_from_the_settings_is_never_replaced(eventually: Any, monkeypatch) -> None:
    monkeypatch.setattr("raftreg_agent.registration.node_claim.SEARCH_S", 0.0)
    node_id = "11111111-2222-4333-8444-555555555555"
    async with registry() as found, running(agent_of(found, node_id=node_id)):
        nodes = found.machine.state.catalog.nodes
        await eventually(lambda: "n1" in nodes)
        with pytest.RaisesGroup(
            pytest.RaisesExc(ClaimRefused, match="another node_id"), flatten_subgroups=True
        ):
            async with running(agent_of(found, node="n2", node_id=node_id, lease_ttl_s=1.0)):
                await eventually(lambda: False)
        assert {name: nodes[name].id for name in nodes.keys() - {"s1"}} == {"n1": node_id}


async def test_a_renamed_host_keeps_its_id_in_audit_mode() -> None:
    """Audit mode refuses nothing, so an agent without a token may replace its former node."""
    async with (
        registry(acl=AccessSettings(enabled=True, enforce=False)) as found,
        RegistryClient([found.address], token="") as client,
    ):
        await turn_on(found, Mode.AUDIT)
        node_id = "11111111-2222-4333-8444-555555555555"
        former = {"Node": "former", "ID": node_id, "Address": "10.0.0.1"}
        await client.request("PUT", "/v1/catalog/register", json=former)
        claim = {"nodes": [{"name": "renamed", "id": node_id}]}
        assert "id_taken" not in (await client.request("PUT", RENEW_PATH, json=claim)).json()
