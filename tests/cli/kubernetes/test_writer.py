"""What the registrar makes of the registry's refusals."""

from raftreg.client import RegistryClient
from raftreg.client.cluster import kv_op
from raftreg.runtime.clock import SystemClock
from raftreg_cli.kubernetes.writer import Writer
from tests.server.conftest import running


async def test_a_full_store_has_one_reason_so_that_it_is_logged_once():
    async with running(SystemClock()) as api, RegistryClient(api.url) as client:
        writer = Writer(client, "k8s-prod")
        async with writer.holding("cluster", "replica"):
            api.server.context.quota.disk_bytes = 1
            small, large = [await writer.run([kv_op("set", "a", "x" * n)]) for n in (1, 100)]
    assert small == large
    assert "the store is full" in small[0][1]
