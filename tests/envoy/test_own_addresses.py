"""An Envoy that is called at its own port, runs elsewhere, or has a name as its address."""

import pytest

from tests.envoy.environment import EnvoySidecar, Instance, connected, environment
from tests.support.ports import free_port
from tests.support.waiting import eventually


@pytest.mark.parametrize("address", ["localhost", "127.0.0.1"])
async def test_envoy_does_not_connect_to_itself(monkeypatch, address):
    monkeypatch.setattr("raftreg.problems.thresholds.LASTING_S", 0)
    monkeypatch.setattr("raftreg_agent.mesh.xds.session.FILES_S", 0.05)
    async with environment() as env:
        web, port = EnvoySidecar(env, "web"), free_port()
        await env.configure("service-defaults", "db", Protocol="http")
        await env.register("db", Instance("db", port), Address=address)
        web.ports = {"db": port}
        await web.start()
        found = await web.call("db")
        assert (found.status, found.reason) == (503, "no-healthy-instance")
        fact = f"{address} leads to an own port of the Envoy of web"
        await eventually(lambda: any(fact in it.fact for it in env.agent.local.problems.all()))


async def test_an_envoy_in_another_network_namespace_is_a_problem(monkeypatch):
    monkeypatch.setattr("raftreg.problems.thresholds.LASTING_S", 0)
    monkeypatch.setattr("raftreg_agent.mesh.xds.routes.is_loopback_ip", lambda _: False)
    async with environment() as env:
        await EnvoySidecar(env, "web").start()
        fact = "the Envoy of web keeps failing: it asks from 127.0.0.1, but must run in"
        await eventually(lambda: any(fact in it.fact for it in env.agent.local.problems.all()))


async def test_envoy_listens_for_a_service_whose_address_is_a_name():
    async with environment() as env:
        api = EnvoySidecar(env, "api")
        await api.start()
        api.port = free_port()
        connect = {"SidecarService": {"Port": api.port}}
        await env.register("api", api.behind, Address="localhost", Connect=connect)
        await connected(api.port)
