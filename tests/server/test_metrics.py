"""The metrics of a server under the names that dashboards for Consul read."""

import asyncio
import json

import pytest

from raftreg.http.metrics import metrics_page
from raftreg.model import BRIDGE_TIMES
from tests.server.conftest import Running


async def test_metrics_have_consuls_names_too(api: Running) -> None:
    """Both formats contain Consul's names beside our own."""
    await api.json("PUT", "/v1/kv/k", data=b"1")
    async with api.http.get(api.url + "/v1/agent/metrics?format=prometheus") as answer:
        lines = (await answer.text()).splitlines()
    figures = dict(line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
    for name, value in (
        ("raftreg_raft_leader_known", 1),
        ("consul_server_isLeader", 1),
        ("consul_autopilot_healthy", 1),
        ("consul_state_kv_entries", 1),
        ("consul_kvs_apply_count", 1),
    ):
        assert float(figures[name]) == value, name
    assert float(figures["consul_runtime_alloc_bytes"]) > 1 << 20
    body = await api.json("GET", "/v1/agent/metrics")
    gauges = {row["Name"]: row["Value"] for row in body["Gauges"]}
    samples = {row["Name"]: row["Count"] for row in body["Samples"]}
    assert gauges["consul.state.kv_entries"] == samples["consul.kvs.apply"] == 1


async def test_metrics_are_streamed(api: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    """A line of JSON for each interval. The stream ends in order when the server stops."""
    monkeypatch.setattr(metrics_page, "STREAM_INTERVAL_S", 0.001)
    async with api.http.get(api.url + "/v1/agent/metrics/stream") as answer:
        assert answer.content_type == "application/json"
        for _ in range(3):
            summary = json.loads(await answer.content.readline())
            assert "consul.runtime.alloc_bytes" in {row["Name"] for row in summary["Gauges"]}
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(api.server.stop())
            while await answer.content.readline():
                pass


async def test_the_age_of_a_bridge_rises_while_none_runs(api: Running) -> None:
    """It counts from the time that the last one has stored. Other values are ignored."""
    for name, value in (("main", "100"), ("odd", "soon")):
        await api.json("PUT", f"/v1/kv/{BRIDGE_TIMES}{name}", data=value.encode())
    async with api.http.get(api.url + "/v1/agent/metrics?format=prometheus") as answer:
        ages = [row for row in (await answer.text()).splitlines() if "bridge_age_seconds{" in row]
    (line,) = ages
    name, value = line.rsplit(" ", 1)
    assert name == 'raftreg_bridge_age_seconds{bridge="main"}'
    assert float(value) == pytest.approx(api.clock.wall() - 100, abs=60)
