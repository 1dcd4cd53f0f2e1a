"""The protections in the settings of a server hold in its cluster."""

from types import SimpleNamespace

import pytest

from raftreg import config
from raftreg.config import AccessSettings, ServerSettings
from raftreg.core import levels
from raftreg.core.access.records import AclSettings, Mode
from raftreg.core.apply import apply
from raftreg.core.commands import Register
from raftreg.core.config.intentions import exact
from raftreg.core.state import State
from raftreg.errors import ConfigurationError
from raftreg.http.access import exposure
from raftreg.http.access.exposure import open_api
from raftreg.http.connection_kind import is_from_this_host
from raftreg.model import Node, ServiceInstance
from raftreg.server.access.start_check import require_no_surprise
from tests.server.access_rig import MANAGEMENT, by
from tests.server.process_rig import server_process
from tests.support.waiting import eventually

CONSULS = (
    f"""acl {{ enabled = true, default_policy = "deny", tokens {{ master = "{MANAGEMENT}" }} }}"""
)
AUDIT, ALLOW = AclSettings(mode=Mode.AUDIT), AclSettings(mode=Mode.ENFORCE, allow_by_default=True)


def exposed(**acl):
    return ServerSettings(client="10.0.0.5", acl=AccessSettings(enabled=True, **acl))


def stored(access, level=levels.CLOSED_BY_DEFAULT - 1):
    state = State()
    state.level = level
    state.acl.put_settings(access)
    return state


async def test_consuls_file_denies_keys_and_calls(tmp_path):
    (tmp_path / "acl.hcl").write_text(CONSULS)
    read = config.load(ServerSettings, flags={"data_dir": "d", "config_dir": str(tmp_path)}, env={})
    given = {"acl": read.acl, "default_intention_policy": read.default_intention_policy}
    async with server_process(tmp_path, **given) as (parts, http):
        state = parts.machine.state
        await eventually(lambda: state.acl.is_on)
        for method in ("PUT", "GET"):
            assert (await http.request(method, "/v1/kv/a")).status == 403
        assert exact(state.config, "*", "*").action == "deny"

        path = "/v1/connect/intentions/exact?source=*&destination=*"
        assert (await http.delete(path, **by(MANAGEMENT))).status == 200
        await eventually(lambda: exact(state.config, "*", "*"))
        await http.put(path, json={"Action": "allow"}, **by(MANAGEMENT))
        assert exact(state.config, "*", "*").action == "allow"


async def test_another_host_cant_bootstrap(tmp_path, monkeypatch):
    acl = AccessSettings(enabled=True, enforce=False, open=True)
    async with server_process(tmp_path, acl=acl) as (parts, http):
        await eventually(lambda: parts.machine.state.acl.is_on)
        with monkeypatch.context() as other_host:
            other_host.setattr(exposure, "is_from_this_host", lambda _: False)
            assert (await http.put("/v1/acl/bootstrap")).status == 403
        assert (await http.put("/v1/acl/bootstrap")).status == 200


@pytest.mark.parametrize(
    ("own", "peer", "is_local"),
    [
        (("10.0.0.5", 1), ("10.0.0.6", 2), False),
        (("10.0.0.5", 1), ("10.0.0.5", 2), True),
        (("127.0.0.2", 1), ("127.0.0.1", 2), True),
        ("/run/raftreg.sock", "", True),
        (None, None, False),
    ],
)
def test_a_client_is_local_by_its_address(own, peer, is_local):
    transport = SimpleNamespace(get_extra_info={"sockname": own, "peername": peer}.get)
    assert is_from_this_host(transport) is is_local


@pytest.mark.parametrize("access", [AUDIT, ALLOW])
def test_an_open_cluster_of_the_last_release_stops_the_start(access):
    with pytest.raises(ConfigurationError, match=r"Whoever reaches 10\.0\.0\.5:8500"):
        require_no_surprise(exposed(), stored(access))
    require_no_surprise(exposed(open=True), stored(access))
    require_no_surprise(ServerSettings(acl=AccessSettings(enabled=True)), stored(access))


def test_audit_mode_that_an_operator_chose_is_a_problem_but_restarts():
    require_no_surprise(exposed(enforce=True), stored(AUDIT))
    require_no_surprise(exposed(), stored(AUDIT, levels.NEWEST))
    assert [(each.code, each.warning) for each in open_api(exposed(), AUDIT)] == [
        ("api_open", False)
    ]
    assert not list(open_api(exposed(), AclSettings(mode=Mode.ENFORCE)))


def test_an_upgrade_does_not_begin_to_deny():
    with pytest.raises(ConfigurationError, match="allows by default"):
        require_no_surprise(exposed(open=True, default_policy="deny"), stored(ALLOW))
    state, denying = stored(AclSettings()), ServerSettings(default_intention_policy="deny")
    require_no_surprise(denying, state)  # nobody has used the mesh
    state.connect = SimpleNamespace(roots=("a root",))
    with pytest.raises(ConfigurationError, match="intention create --deny"):
        require_no_surprise(denying, state)


def test_a_cluster_in_use_must_choose_between_audit_mode_and_enforcement():
    state = stored(AclSettings(), levels.NEWEST)
    require_no_surprise(exposed(), state)
    web = ServiceInstance(node="n1", id="web", name="web")
    apply(state, Register(node=Node(name="n1", address="10.0.0.6"), service=web), 0)
    with pytest.raises(ConfigurationError, match="would refuse them all"):
        require_no_surprise(exposed(), state)
    for enforce in (True, False):
        require_no_surprise(exposed(enforce=enforce), state)
