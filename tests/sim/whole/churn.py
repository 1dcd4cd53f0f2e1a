"""Random changes of sessions, keys and all tables of views. The witness judges their effects."""

import asyncio
import json
from itertools import count

from tests.sim.whole.scene import Scene
from tests.sim.whole.state_rules import DEAD


class Churn:
    """Starts some changes each second, often several at one host so that they share a log entry."""

    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self._rng = scene.rng
        self._numbers = count(1)
        self._at = scene.hosts[0]
        self.every_s = scene.rng.choice((0.6, 1.2))

    def begin(self) -> None:
        """Start the changes."""
        self._scene.world.spawn(self._run)

    async def _run(self) -> None:
        rng, world = self._rng, self._scene.world
        kinds = [self._session, self._session, self._key, self._external, self._local, self._config]
        kinds += [self._token] if world.operator else []
        while True:
            self._at = rng.choice(self._scene.hosts)
            for kind in rng.choices(kinds, k=rng.choice((1, 1, 4))):
                world.spawn(kind)
            await asyncio.sleep(rng.expovariate(1 / self.every_s))

    async def _put(self, path: str, body: object = b"", method: str = "PUT") -> bytes | None:
        response = await self._scene.call(method, path, body, self._at)
        return response.body if response.status == 200 else None

    async def _session(self) -> None:
        """Use a session and abandon it. Some renewals arrive just when it expires."""
        rng, ttl_s = self._rng, self._rng.choice((1, 2, 3))
        fields = {"TTL": f"{ttl_s}s", "LockDelay": f"{rng.choice((0, 1, 3))}s"}
        fields["Behavior"] = rng.choice(("release", "delete"))
        external = {"Node": "external", "NodeChecks": []}
        fields |= rng.choice(({}, {}, external, {**external, "ServiceChecks": [{"ID": "web"}]}))
        if (created := await self._put("session/create", fields)) is None:
            return
        session, key = json.loads(created)["ID"], f"kv/raw/{rng.randrange(3)}"
        leases, renew = self._scene.world.witness.leases, f"session/renew/{session}"
        acquire, release = f"{key}?acquire={session}", f"{key}?release={session}"
        steps = (acquire, renew, renew, release, key, f"session/destroy/{session}")
        for step in (acquire, *rng.sample(steps, 2)):
            await self._put(step)
            await asyncio.sleep(rng.uniform(0, ttl_s))
        if (leader := self._scene.world.leader()) is not None and session not in leases.ended_at:
            term_s = max(leases.term_s(session), ttl_s + 0.5) / leader.loop.rate
            left_s = leases.heard_at[session] + term_s - self._scene.now - rng.uniform(0, 0.004)
            await asyncio.sleep(left_s * self._scene.world.clients.loop.rate)
            await self._scene.call("PUT", renew, at=leader)

    async def _key(self) -> None:
        key = f"kv/ttl/{self._rng.randrange(6)}"
        await self._put(f"{key}?ttl={self._rng.choice((1, 2, 6))}s")
        await asyncio.sleep(self._rng.uniform(0, 2))
        await self._put(key + self._rng.choice(("?renew", "?renew", "?ttl=3s", "")))

    async def _external(self) -> None:
        rng, node = self._rng, {"Node": "external"}
        service = {"ID": "web", "Service": "web", "Tags": [rng.choice("ab")]}
        check = {"CheckID": "web", "Name": "web", "ServiceID": "web", "Status": "passing"}
        rows = {**node, "Address": f"10.1.1.{rng.randint(1, 2)}", "Service": service}
        await self._put("catalog/register", {**rows, "Check": check})
        await asyncio.sleep(rng.uniform(0, 5))
        if status := rng.choice(("critical", "warning", "", "")):
            await self._put("catalog/register", {**rows, "Check": {**check, "Status": status}})
        else:
            part = rng.choice(({}, {"ServiceID": "web"}, {"CheckID": "web"}))
            await self._put("catalog/deregister", node | part)

    async def _local(self) -> None:
        name = self._rng.choice(("web", DEAD))
        if self._rng.random() < 0.3:
            await self._put(f"agent/service/deregister/{name}")
            return
        check = {"CheckID": f"check{next(self._numbers)}", "TTL": "4s"}
        check["Status"] = "critical" if name == DEAD else "passing"
        await self._put(
            "agent/service/register?replace-existing-checks", {"Name": name, "Check": check}
        )

    async def _config(self) -> None:
        name = f"db{self._rng.randrange(2)}"
        if self._rng.random() < 0.3:
            await self._put(f"config/service-intentions/{name}", method="DELETE")
            return
        sources = [{"Name": f"web{next(self._numbers)}", "Action": "deny"}]
        await self._put("config", {"Kind": "service-intentions", "Name": name, "Sources": sources})

    async def _token(self) -> None:
        if (created := await self._put("acl/token", {})) is not None:
            await asyncio.sleep(self._rng.uniform(0, 6))
            await self._put(f"acl/token/{json.loads(created)['AccessorID']}", method="DELETE")
