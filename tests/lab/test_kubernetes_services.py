"""The registrar of the chart with real pods, by the steps of docs/guides/kubernetes-services.md."""

import json
import re

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from tests.lab import chart
from tests.lab.pages import follow
from tests.support.wheel import ROOT

PAGE = "docs/guides/kubernetes-services.md"
NODE = "10.0.0.1"


@pytest.fixture
async def shop(shell, namespace):
    """The namespace `shop` with the Service `web`, and the chart with a registrar for it."""
    await shell.run("""set -e
        kubectl create namespace shop
        kubectl -n shop create deployment web --image busybox:stable -- \\
          sh -c 'trap exit TERM; echo pod >/tmp/index.html; httpd -f -p 8080 -h /tmp & wait'
        kubectl -n shop expose deployment web --port 80 --target-port 8080""")
    try:
        options = "--set servers=1,registrar.cluster=prod,registrar.namespaces={shop}"
        yield await chart.install(shell, options)
    finally:
        await shell.run("helm uninstall raftreg --ignore-not-found; kubectl delete namespace shop")


async def _billing(request):
    return web.Response(text="outside")


async def test_the_page(shell, shop):
    await follow(shell, PAGE, "Export a Service")
    sidecar = "env -u RAFTREG_CONFIG raftreg proxy --service caller --upstream web-shop:9191"
    called = await shell.run(f"kubectl exec raftreg-0 -- {sidecar} -- curl -sf 127.0.0.1:9191")
    assert called.split() == ["pod"]

    manifest = re.search(r"```yaml\n(.*?)```", (ROOT / PAGE).read_text(), re.DOTALL)[1]
    (shell.directory / "billing.yaml").write_text(manifest)
    async with RawTestServer(_billing, host=NODE) as server:
        service = {"Service": "billing", "Port": server.port}
        row = json.dumps({"Node": "host-1", "Address": NODE, "Service": service})
        register = (
            f"curl -sf -T - -H X-Consul-Token:{shop.token} 127.0.0.1:8500/v1/catalog/register"
        )
        await shell.run(f"kubectl exec -i raftreg-0 -- {register}", row)
        await follow(shell, PAGE, "Import a service")
    await follow(shell, PAGE, "Mistakes", "Failures", "Remove a registrar")
