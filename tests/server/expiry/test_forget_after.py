"""A host may ask for its removal sooner or later than `reap_after_s` after its lease has ended."""

import pytest

from raftreg.config import AgentSettings
from raftreg.core.access.host_tokens import host_admit
from raftreg.core.access.invitations import Invitation, InvitationCreate
from raftreg.core.commands import encode
from raftreg.core.expiry.lease import forget_after_s
from raftreg.core.snapshots.encoding import snapshot
from raftreg.model import FORGET_AFTER_META, SERF_HEALTH, Node
from raftreg_agent.registration.own_rows import node_row
from tests.server.conftest import Running


async def register(server: Running, name: str, status: str, after: str = "") -> None:
    check = {"CheckID": SERF_HEALTH, "Name": "lease", "Status": status}
    meta = {FORGET_AFTER_META: after} if after else {}
    await server.register(name, "web", Check=check, NodeMeta=meta)


async def test_each_host_is_forgotten_after_its_own_time(timed: Running) -> None:
    """The time counts from the end of the last lease."""
    nodes = timed.machine.state.catalog.nodes
    await register(timed, "usual", "critical")
    await register(timed, "returns", "critical", "5")
    await register(timed, "first", "critical", "4")
    await register(timed, "second", "critical", "6")
    await timed.advance_until(lambda: "first" not in nodes)
    await register(timed, "returns", "passing", "5")
    await timed.advance_until(lambda: "second" not in nodes)
    assert set(nodes) == {"usual", "returns"}
    await timed.advance_until(lambda: "returns" not in nodes)
    assert set(nodes) == {"usual"}


@pytest.mark.parametrize("is_restored", [False, True])
async def test_a_stopped_host_loses_its_tokens_unless_it_returns(
    timed: Running, is_restored
) -> None:
    """After an installed snapshot, as after an election, the stored tokens tell the time."""
    invitation = Invitation(secret_hash=b"i")
    await timed.replica.propose(encode(InvitationCreate(invitation=invitation)), timeout_s=5)
    for name, after in {"usual": "", "returns": "1", "gone": "2"}.items():
        await timed.replica.propose(encode(host_admit(invitation, name, name, 0)), timeout_s=5)
        await register(timed, name, "passing", after)
        await timed.json("PUT", "/v1/catalog/deregister", json={"Node": name})
    await register(timed, "returns", "passing", "1000")
    if is_restored:
        timed.machine.restore([b"".join(snapshot(timed.machine.state))])

    def holders() -> set[str]:
        return {token.origin.holder for token in timed.machine.state.acl.tokens.values()} - {""}

    assert "gone" in holders()
    await timed.advance_until(lambda: "gone" not in holders())
    assert holders() == {"usual", "returns"}


@pytest.mark.parametrize("text", ["", "soon", "0", "-1", "nan", "inf"])
def test_a_value_that_is_no_positive_number_is_ignored(text: str) -> None:
    assert forget_after_s(Node(name="n", address="", meta={FORGET_AFTER_META: text}), 7.0) == 7.0


@pytest.mark.parametrize(("setting_s", "used_s"), [(30.0, 30.0), (0.5, 0.5), (None, 7.0)])
def test_an_agent_sends_its_setting(setting_s: float | None, used_s: float) -> None:
    row = node_row(AgentSettings(node="n", forget_after_s=setting_s), "id")
    assert forget_after_s(row, 7.0) == used_s
