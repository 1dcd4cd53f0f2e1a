"""`raftreg status` as the first command of an installation with access control."""

import asyncio
import subprocess
from pathlib import Path

from tests.e2e.cluster import clean_environment, raftreg
from tests.e2e.conftest import NewCluster
from tests.support.waiting import until


async def test_the_first_of_three_servers_names_the_missing_ones(
    new_cluster: NewCluster, tmp_path: Path
) -> None:
    """No token exists yet, and none could be checked."""
    cluster = new_cluster(servers=3, agents=0)
    first, *others = cluster.servers
    settings = tmp_path / "acl.toml"
    settings.write_text("[acl]\nenabled = true\nenforce = true")
    first.flags = ["--config", str(settings)]
    cluster.start([first])

    async def shows_the_page() -> bool:
        ran = await asyncio.to_thread(
            subprocess.run,
            raftreg("status", "--http-addr", first.url),
            env=clean_environment(),
            capture_output=True,
            text=True,
            check=False,
        )
        assert "1 of 3 expected servers are connected; no connection to " in ran.stdout, ran
        assert all(other.address in ran.stdout for other in others), ran
        assert (ran.returncode, "Leader    none" in ran.stdout) == (6, True)
        return True

    await until("the page names the missing servers", shows_the_page)
