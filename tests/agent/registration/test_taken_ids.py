"""No instance loses its check, or its id, to another one."""

import json

import pytest

from raftreg.errors import ConfigurationError
from raftreg_agent.registration.definitions import load
from tests.agent.registration.test_limits import REGISTER, put
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running

pytestmark = pytest.mark.usefixtures("virtual_time")

CHECK = {"id": "shop-port", "name": "port", "ttl": "1h"}


def shop(version, **fields):
    return {"name": "shop", "id": f"shop-v{version}", "port": 80, "check": CHECK, **fields}


def write(folder, **files):
    folder.mkdir(exist_ok=True)
    for name, content in files.items():
        (folder / f"{name}.json").write_text(json.dumps(content))


def owners(app):
    return {id_: check.definition.service_id for id_, check in app.local.state.checks.items()}


@pytest.mark.parametrize(
    ("path", "body"),
    [
        (REGISTER, shop(2)),
        (REGISTER + "?replace-existing-checks", shop(2)),
        (REGISTER, shop(2, check=None, connect={"sidecar_service": {"check": CHECK}})),
        ("/v1/agent/check/register", CHECK),
    ],
)
async def test_the_routes_refuse_the_check_id_of_another_instance(path, body):
    async with registry() as found, running(agent_of(found)) as app:
        for port in (80, 81):
            assert await put(app.http_address, REGISTER, shop(1, port=port)) == (200, "")
        status, text = await put(app.http_address, path, body)
        assert (status, 'belongs to the instance "shop-v1"' in text) == (400, True)
        assert (owners(app), [*app.local.state.services]) == ({"shop-port": "shop-v1"}, ["shop-v1"])
        await put(app.http_address, "/v1/agent/service/deregister/shop-v1")
        assert await put(app.http_address, path, body) == (200, "")


@pytest.mark.parametrize(
    ("second", "what"),
    [
        ({"service": shop(2)}, "check 'shop-port'"),
        ({"check": CHECK}, "check 'shop-port'"),
        ({"service": shop(1, port=81)}, "instance 'shop-v1'"),
    ],
)
def test_two_files_with_one_id_are_refused(tmp_path, second, what):
    write(tmp_path, a={"service": shop(1)}, b=second)
    with pytest.raises(ConfigurationError, match=rf"b\.json: .*{what} is also in a\.json"):
        load(tmp_path, "n")


def test_an_equal_copy_of_a_file_is_accepted(tmp_path):
    write(tmp_path, a={"service": shop(1)}, b={"service": shop(1)})
    assert [*load(tmp_path, "n").services] == ["shop-v1"]


async def test_a_reload_renames_an_instance_but_takes_no_check_of_a_client(tmp_path):
    write(tmp_path, a={"service": shop(1)})
    async with registry() as found, running(agent_of(found, config_dir=str(tmp_path))) as app:
        write(tmp_path, a={"service": shop(2)})
        await app.local.host.registrations.reload()
        assert owners(app) == {"shop-port": "shop-v2"}

        other = CHECK | {"id": "other"}
        assert await put(app.http_address, REGISTER, shop(3, check=other)) == (200, "")
        write(tmp_path, a={"service": shop(2, check=other)})
        with pytest.raises(ConfigurationError, match='belongs to the instance "shop-v3"'):
            await app.local.host.registrations.reload()
        assert owners(app) == {"shop-port": "shop-v2", "other": "shop-v3"}


async def test_a_stored_instance_keeps_a_check_whose_id_a_file_has_taken(tmp_path):
    """Version 0.5 stored such instances. A file may also change while the agent is down."""
    write(files := tmp_path / "files")
    async with registry() as found:
        settings = agent_of(found, config_dir=str(files), data_dir=str(tmp_path / "data"))
        async with running(settings) as app:
            assert await put(app.http_address, REGISTER, shop(2)) == (200, "")
        write(files, a={"service": shop(1)})
        for _ in range(2):
            async with running(settings) as app:
                assert owners(app) == {
                    "shop-port": "shop-v1",
                    "service:shop-v2:shop-port": "shop-v2",
                }
