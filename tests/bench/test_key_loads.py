"""Conditional writes, transactions, lists and watchers of keys, through a real agent."""

from pathlib import Path

import msgspec
import pytest

from bench.cluster import cluster
from bench.failure import BenchFailure
from bench.generator import requests
from bench.generator.jobs import Job, WatchJob
from bench.scenarios.rates import session_for


async def test_each_load_has_its_effect(tmp_path: Path) -> None:
    async with cluster(tmp_path, agents=1) as servers:
        (agent,) = servers.layout.agents
        load = {"address": agent.http, "connections": 2, "seconds": 0.1, "warmup_s": 0}

        async def entries(path: str) -> list[dict]:
            return msgspec.json.decode((await servers.get(agent, path))[1])

        created = await servers.load(Job(kind="cas", **load))
        assert len(await entries("/v1/kv/bench/cas?recurse")) == created.answers_total
        with pytest.raises(BenchFailure, match="'false'"):
            await servers.load(Job(kind="cas", **load))  # the same keys again

        session = await session_for("lock", servers, agent)
        locked = await servers.load(Job(kind="lock", session=session, **load))
        locks = await entries("/v1/kv/bench/lock?recurse")
        held = sum(bool(lock.get("Session")) for lock in locks)
        assert 2 * sum(lock["LockIndex"] for lock in locks) - held == locked.answers_total

        await servers.load(Job(kind="txn", **load))
        assert len(await entries("/v1/kv/bench/txn?recurse")) == 2 * 10

        await servers.load(Job(kind="fill", address=agent.http, connections=2, keys=2000))
        lists = requests.messages_of(Job(kind="list", keys=2000, **load), 0)
        paths = {next(lists).split()[1].decode() for _ in range(3)}
        assert [len(await entries(path)) for path in paths] == [1000, 1000]

        key = "/v1/kv/fill/00000000"
        watch = WatchJob(
            address=agent.http, path=key, change_address=agent.http, watchers=5, rounds=1
        )
        watched = await servers.watch(watch)
        assert (len(watched.last_ms), watched.early) == (1, 0)
