import pytest
from aiohttp import web

from raftreg_cli.hidden_rows import explained
from tests.client.rigs import client_of, running


@pytest.mark.parametrize(
    ("contact_ms", "said"),
    [("0", ""), ("4000", ""), ("x", ""), ("40000", "40s old"), ("2147483647", "of unknown age")],
)
async def test_old_data_come_with_a_warning(
    capsys: pytest.CaptureFixture[str], contact_ms: str, said: str
) -> None:
    async def answer(_: web.Request) -> web.Response:
        return web.json_response({}, headers={"X-Consul-LastContact": contact_ms})

    async with (
        running(answer) as server,
        client_of(server.address) as client,
        explained(client, {"raftreg.takes_stale": True}, has_token=True),
    ):
        await client.catalog.services()
    warning = capsys.readouterr().err
    assert f"this answer is {said}:" in warning if said else warning == ""
