"""An agent and a whole server that loses its recent changes."""

from raftreg.core.access.commands import AclTokenSet
from raftreg.core.access.records import AclToken, hash_secret
from raftreg.core.commands import KVOp, KVVerb, Register
from raftreg.model import Node
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.support.waiting import eventually


async def test_a_snapshot_after_writes_of_keys_costs_no_copy() -> None:
    async with registry() as found:
        await eventually(found.server.context.feed.epoch)
        token = AclToken(accessor="t", secret_hash=hash_secret("t"))
        await found.server.write(AclTokenSet(token=token))
        async with running(agent_of(found)) as app:
            await eventually(lambda: "n1" in app.view.catalog.nodes and app.local.ledger.settled)
            await found.server.write(KVOp(verb=KVVerb.SET, key="k", value=b""))
            await eventually(lambda: app.view.catalog.index >= found.server.context.feed.newest)
            found.machine.restore(list(found.machine.snapshot()))
            await found.server.write(Register(node=Node(name="new", address="10.0.0.2")))
            await eventually(lambda: "new" in app.view.catalog.nodes)
            assert app.view.resets_total == 1
