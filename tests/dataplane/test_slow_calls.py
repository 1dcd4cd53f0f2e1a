"""A slow path behind real sidecars reaches the list of problems and `mesh top --paths`."""

import asyncio
from random import Random

from raftreg.dataplane.sidecar.app import Sidecar
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.runtime.clock import SystemClock
from raftreg_cli.mesh import top
from tests.envoy.environment import Instance, OwnSidecar, environment
from tests.support.waiting import until


class Slow(Instance):
    """An instance with one slow path."""

    async def handle(self, request):
        """Respond, late for /charge."""
        if request.path.startswith("/charge"):
            await asyncio.sleep(0.5)
        return await super().handle(request)


async def test_a_slow_path_of_an_instance_is_named(monkeypatch):
    for name, value in {
        "raftreg.dataplane.reporter.REPORT_EVERY_S": 0.05,
        "raftreg_agent.mesh.reports.FORWARD_S": 0.05,
        "raftreg.mesh.stats.report_pace.REPORT_EVERY_S": 0.05,
        "raftreg.mesh.stats.slow_calls.SAMPLE_S": 0.05,
    }.items():
        monkeypatch.setattr(name, value)
    async with environment() as env:
        await env.configure("proxy-defaults", "global", Config={"protocol": "http"})
        for instance in (Instance("pay-quick"), Slow("pay-slow")):
            await env.register("pay", await env.serving(instance))
            settings = SidecarSettings(
                service="pay",
                service_id=instance.name,
                http_addr=env.agent.http_address,
                drain_s=0.1,
            )
            sidecar = Sidecar(settings, SystemClock(), Random(instance.name))
            tasks = await env.parts.enter_async_context(asyncio.TaskGroup())
            tasks.create_task(sidecar.run(lambda: None))
            env.parts.callback(sidecar.stop)
        web = OwnSidecar(env, "web")
        await web.start()
        await web.reach("pay")

        async def warnings():
            paths = [f"/charge/{n}?card=secret" for n in range(8)] + ["/list"] * 8
            await asyncio.gather(*(web.call("pay", path) for path in paths))
            listed = (await env.ask("GET", "/v1/problems"))["Problems"]
            return [row for row in listed if "to one path typically" in row["Fact"]]

        (warning,) = await until("the warning", warnings)
        assert (warning["Code"], warning["Subject"]) == ("instance_slow", "service pay")
        assert warning["Fact"].startswith("pay-slow on n1 is far slower")
        found = await env.ask("GET", "/v1/mesh/traffic?service=pay&paths")
        slowest = {row[0]: row[3] for row in top.path_table(top.chosen(found, "pay")).rows}
        assert slowest["GET /charge/*"].startswith("n1/pay-slow")
