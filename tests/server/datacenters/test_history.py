"""`raftreg why` and `raftreg history` for another datacenter."""

import sys
from pathlib import Path

from tests.server.access_rig import MANAGEMENT
from tests.support.shell import Shell


async def test_the_history_is_read_within_the_grant_and_names_no_actor(site, tmp_path):
    west = await site("west", enforce=True)
    east = await site("east", enforce=True, history_dir=tmp_path / "history")
    await west.join(east)
    await east.add("n1", "api", Check={"Name": "c", "ServiceID": "api", "Output": "refused"})
    await east.admin("PUT", "/v1/kv/not-granted")
    environment = {
        "PATH": f"{Path(sys.executable).parent}:/bin:/usr/bin",
        "RAFTREG_HTTP_ADDR": west.url,
        "RAFTREG_HTTP_TOKEN": MANAGEMENT,
    }
    shell = Shell(tmp_path, environment)
    why = await shell.run("raftreg why api --datacenter east")
    history = await shell.run("raftreg history --datacenter east")
    assert "api on n1" in why
    assert "n1" in history
    assert not any(word in why + history for word in ("not-granted", "token", "127.0.0.1"))
