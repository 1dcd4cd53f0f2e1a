"""Registrations in the catalog have the same effects with and without the fast path."""

import pytest

from raftreg.core.access.commands import AclTokenDelete
from raftreg.core.access.records import Mode
from raftreg.errors import NoLeader
from raftreg.http.overload.signs import SIGN_S
from tests.http.fastpath_server import comparable, serving
from tests.server.access_rig import MANAGEMENT, token, turn_on
from tests.server.fastpath.test_renewals import ask, request

REGISTER = "PUT /v1/catalog/register"
RULES = 'node "n" { policy = "write" } service_prefix "web" { policy = "write" }'


def instance(name, node="n", instance_id="", **more):
    service = {"Service": name, "ID": instance_id}
    return {"Node": node, "Address": "10.0.0.1", "Service": service, **more}


async def _effects(mode, *, fast_path):
    async with serving(fast_path=fast_path, body_bytes_max=4096) as server:
        await ask(server, request("GET /v1/kv/a"))  # the leader's first upkeep would end audit mode
        secret = ""
        if mode is not Mode.OFF:
            await turn_on(server, mode)
            secret = await token(server, RULES)
        fast = [
            request(REGISTER, instance("web", Check={"Name": "c", "ServiceID": "web"}), secret),
            request(REGISTER, instance("db"), MANAGEMENT),
            request(REGISTER, instance("web", instance_id="db"), secret),  # replaces another's
            request(REGISTER, instance("web", node="other"), secret),
            request(REGISTER, instance("web-2", node="N"), MANAGEMENT),
            request(REGISTER, instance("web", Check={"Name": "c", "ServiceID": "no"}), secret),
            request(f"{REGISTER}?dc=dc1", instance("web", Datacenter="dc1"), secret),
        ]
        left = [
            request(REGISTER, {"Node": "n", "Address": "10.0.0.2"}, secret),
            request(REGISTER, instance("web.1"), secret),
            request(REGISTER, instance("web", Datacenter="dc2"), secret),
            request(f"{REGISTER}?dc=dc2", instance("web"), secret),
            request(REGISTER, instance("web", Address=""), secret),
            request(REGISTER, instance("web", Padding="x" * 4096), secret),
            request(REGISTER, instance("web"), secret, "X-Raftreg-Request-Id: p/1/1"),
            request(REGISTER, b"[", secret),
            request(f"{REGISTER}ed", instance("web"), secret),
        ]
        unauthorized = [request(REGISTER, instance("db"), each) for each in (secret, "unknown")]
        (fast if mode is Mode.OFF else left).extend(unauthorized)
        server.clock.advance(SIGN_S)  # since the election
        answers = [await ask(server, sent) for sent in (*fast, *left)]
        assert [is_fast for _, is_fast in answers] == [fast_path] * len(fast) + [False] * len(left)
        rows, _ = await ask(server, request("GET /v1/catalog/node/n", b"", MANAGEMENT))
        denials = sorted(server.server.context.authorizer.denials.all(), key=repr)
        return [comparable(answer) for answer, _ in answers], comparable(rows), denials


@pytest.mark.parametrize("mode", [Mode.OFF, Mode.AUDIT, Mode.ENFORCE])
async def test_both_paths_give_the_same_answers_rows_and_denials(mode):
    answers, rows, denials = await _effects(mode, fast_path=True)
    assert (answers, rows, denials) == await _effects(mode, fast_path=False)
    assert answers[0].endswith(b"true")
    assert answers[2].startswith(b"HTTP/1.1 403") == (mode is Mode.ENFORCE)
    assert b'"web-2"' in rows
    assert bool(denials) == (mode is not Mode.OFF)


async def test_a_registration_is_judged_by_confirmed_tables():
    async with serving(fast_path=True) as server:
        await turn_on(server)
        secret = await token(server, RULES)
        accessor = server.server.context.authorizer.principals.find(secret, 0).accessor

        async def no_leader(_):
            raise NoLeader

        async def learns_of_deletion(_):
            await server.server.write(AclTokenDelete(accessors=(accessor,)))

        for confirm, text in ((no_leader, b"no_leader"), (learns_of_deletion, b"ACL not found")):
            server.server.context.replica.read_index = confirm
            answer, is_fast = await ask(server, request(REGISTER, instance("web"), secret))
            assert (text in answer, is_fast) == (True, True)
        assert "n" not in server.machine.state.catalog.nodes
