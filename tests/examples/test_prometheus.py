"""`consul_sd_configs` at an agent, run by Prometheus and by VictoriaMetrics."""

from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from tests.e2e.api import Api
from tests.e2e.cluster import Member
from tests.examples.backends import backend
from tests.examples.programs import Programs, install
from tests.support.tools import CLIENTS, find
from tests.support.waiting import until

Command = Callable[[Path, Path, str], list[str]]


def _prometheus(config: Path, data: Path, where: str) -> list[str]:
    return [
        find("prometheus", CLIENTS),  # Debian builds it without this discovery
        f"--config.file={config}",
        f"--storage.tsdb.path={data}",
        f"--web.listen-address={where}",
    ]


def _victoria_metrics(config: Path, data: Path, where: str) -> list[str]:
    return [
        "victoria-metrics",
        f"-promscrape.config={config}",
        "-promscrape.config.strictParse=false",  # refresh_interval is a flag there
        "-promscrape.consulSDCheckInterval=2s",
        f"-storageDataPath={data}",
        f"-httpListenAddr={where}",
    ]


SCRAPERS: dict[str, Command] = {"prometheus": _prometheus, "victoria-metrics": _victoria_metrics}


@pytest.mark.parametrize("scraper", SCRAPERS)
async def test_targets_follow_the_registry(
    scraper: str,
    agent: Member,
    api: Api,
    net: str,
    programs: Programs,
    http: aiohttp.ClientSession,
    tmp_path: Path,
) -> None:
    """Tagged instances are scraped with their labels; health, maintenance and absence are seen."""
    config = install(
        "prometheus/services.yml",
        tmp_path,
        {
            "127.0.0.1:8500": f"{agent.address}:8500",
            "scrape_interval: 15s": "scrape_interval: 1s",
        },
    )
    where = f"{net}.1:9090"
    programs.start(scraper, SCRAPERS[scraper](config, tmp_path / "tsdb", where))

    async def targets() -> dict[str, dict[str, Any]]:
        async with http.get(f"http://{where}/api/v1/targets?state=active") as answer:
            assert answer.ok  # Prometheus listens before it is ready
            rows = (await answer.json(content_type=None))["data"]["activeTargets"]
        return {row["labels"]["instance"]: row for row in rows}

    async def register(name: str, **more: Any) -> None:
        check = {"CheckID": f"{name}-ttl", "TTL": "10m", "Status": "passing"}
        body = {"ID": name, "Address": f"{net}.1", "Port": 8080, "Tags": ["metrics"]} | more
        await api.register(agent, "measured", Check=check, **body)

    async with AsyncExitStack() as stack:
        await stack.enter_async_context(backend("measured", f"{net}.1", 8080))
        await register("here", Meta={"label_team": "search", "metrics_path": "/deep/metrics"})
        await register("sick")
        await register("resting")
        await register("untagged", Tags=[])

        async def scraped() -> bool:
            found = await targets()
            up = {row["health"] for row in found.values()} == {"up"}
            return set(found) == {"here", "sick", "resting"} and up

        await until("all tagged instances scraped", scraped)
        here = (await targets())["here"]
        assert here["scrapeUrl"] == f"http://{net}.1:8080/deep/metrics"
        assert here["labels"] == {
            "instance": "here",
            "job": "services",
            "service": "measured",
            "node": agent.name,
            "team": "search",
            "health": "passing",
        }

        await api.put(agent, "/v1/agent/check/fail/sick-ttl")
        await api.put(agent, "/v1/agent/service/maintenance/resting?enable=true")
        await register("new")
        await api.put(agent, "/v1/agent/service/deregister/here")

        async def followed() -> bool:
            found = await targets()
            health = {name: row["labels"].get("health") for name, row in found.items()}
            return health == {"sick": "critical", "new": "passing"}

        await until("critical marked, maintenance and deregistered gone, new there", followed)
    for name in ("sick", "resting", "new", "untagged"):
        await api.put(agent, f"/v1/agent/service/deregister/{name}")
