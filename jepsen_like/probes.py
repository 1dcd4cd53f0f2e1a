"""Writes and watches at every server and agent, for `jepsen_like.checkers.progress`."""

import asyncio
import itertools
from collections.abc import Sequence
from typing import Any, Final, get_args

import msgspec

from jepsen_like.checkers.progress import PROBE, WATCHES, Mode, Probe, Topic
from jepsen_like.client import Client, NoResponse, NotSent, Response
from jepsen_like.recorder import Recorder

_NAME: Final = "jepsen-probe"
_KEY_PATH: Final = "/v1/kv/jepsen/probe"
_READ_PATHS: Final = {"key": _KEY_PATH, "instance": f"/v1/health/service/{_NAME}"}
_WRITE_PAUSE_S: Final = 4.0
_WRITE_TIMEOUT_S: Final = 15.0
_RETRY_S: Final = 1.0
#: Longer than any fault: only the host itself may end a watch.
_WAIT_S: Final = 300


class Probes:
    """Sends the requests, and notes each outcome.

    Args:
        client: Sends the requests.
        hosts: Names of the servers and agents. Without any, nothing is sent.
        recorder: Writes the notes.
    """

    def __init__(self, client: Client, hosts: Sequence[str], recorder: Recorder) -> None:
        self._client = client
        self._hosts = hosts
        self._recorder = recorder
        self._values = itertools.count()

    async def run(self) -> None:
        """Probe until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for host in self._hosts:
                for topic in get_args(Topic):
                    tasks.create_task(self._keep_writing(host, topic))
                for topic, mode in WATCHES:
                    tasks.create_task(self._watch(host, topic, mode))

    async def _keep_writing(self, host: str, topic: Topic) -> None:
        while True:
            service = {"Service": _NAME, "Meta": {"value": str(next(self._values))}}
            body = msgspec.json.encode({"Node": _NAME, "Address": "192.0.2.9", "Service": service})
            path = _KEY_PATH if topic == "key" else "/v1/catalog/register"
            response = await self._ask(host, "PUT", path, body=body, timeout_s=_WRITE_TIMEOUT_S)
            self._note(Probe(host, topic, "write", response.index if response else None))
            await asyncio.sleep(_WRITE_PAUSE_S)

    async def _watch(self, host: str, topic: Topic, mode: Mode) -> None:
        """Repeat a blocking query. The first one after a failure does not block."""
        options = {"wait": f"{_WAIT_S}s"} | ({} if mode == "default" else {mode: ""})
        since, existed = 0, False
        while True:
            params = {**options, "index": str(since)}
            response = await self._ask(
                host, "GET", _READ_PATHS[topic], params=params, timeout_s=2 * _WAIT_S
            )
            index = _modify_index(response) if response else None
            existed |= bool(index)
            if existed:
                self._note(Probe(host, topic, mode, index))
            since = (response.index or 0) if response else 0
            if not index:
                await asyncio.sleep(_RETRY_S)

    async def _ask(self, host: str, method: str, path: str, **options: Any) -> Response | None:
        """Send a request; note the error and return None unless its status is 200 or 404."""
        try:
            response = await self._client.request(host, method, path, **options)
        except (NotSent, NoResponse) as error:
            reason = str(error)
        else:
            if response.status in {200, 404}:
                return response
            reason = f"{response.status} {response.body.decode(errors='replace')}"
        self._recorder.note("probe-failed", {"host": host, "path": path, "error": reason[:200]})
        return None

    def _note(self, probe: Probe) -> None:
        self._recorder.note(PROBE, msgspec.to_builtins(probe))


def _modify_index(response: Response) -> int:
    """Return the ModifyIndex of the key or instance in a response; 0 if it has none."""
    rows = msgspec.json.decode(response.body) if response.status == 200 else []
    return int(rows[0].get("Service", rows[0])["ModifyIndex"]) if rows else 0
