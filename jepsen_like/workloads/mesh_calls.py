"""Requests of the mesh workload: calls between services, and changes of configuration entries."""

from collections.abc import Mapping
from random import Random
from typing import Any, Final

import msgspec

from jepsen_like.client import Client, NoResponse, NotSent, Response
from jepsen_like.history import Type
from jepsen_like.mesh import layout
from jepsen_like.mesh.content import content
from jepsen_like.mesh.entries import REQUEST_S
from jepsen_like.workloads.base import Completion, Context
from jepsen_like.workloads.steps import Ended, decoded, read, shown, write

CALL_S_MAX: Final = REQUEST_S + 3.0
HASTY_S: Final = 0.05
_REASON: Final = "x-raftreg-reason"
_DENIED: Final = "denied-by-intention"
#: Reasons in the response that prove that the request was not executed.
_NOT_SENT: Final = frozenset(
    {"not-sent", "no-healthy-instance", "circuit-open", "overload", "rate-limit", "no-route"}
)
_SAID_BYTES_MAX: Final = 300
_LENGTHS: Final = (0, 10, 10, 1000, 1000, 20_000, 200_000)
_HASTY_SHARE: Final = 0.03


class Call(msgspec.Struct, frozen=True):
    """Arguments of a call, as in the history (`jepsen_like.checkers.mesh`).

    Attributes:
        call: Its number.
        to: Name of the service.
        method: GET or POST.
        asks: Length of the request's body, in bytes.
        answer: Length of the response's body, in bytes.
        chunked: The response uses chunked transfer encoding.
        wait_ms: Time that the instance takes, in milliseconds.
        hasty: The caller gives up after `HASTY_S`.
    """

    call: int
    to: str
    method: str = "GET"
    asks: int = 0
    answer: int = 10
    chunked: bool = False
    wait_ms: int = 0
    hasty: bool = False

    @classmethod
    def drawn(cls, number: int, rng: Random) -> Call:
        """Return a call with random arguments."""
        method = rng.choice(("GET", "GET", "POST"))
        return cls(
            call=number,
            to=rng.choice((layout.API, layout.API, layout.EDITION)),
            method=method,
            asks=rng.choice(_LENGTHS) if method == "POST" else 0,
            answer=rng.choice(_LENGTHS),
            chunked=rng.random() < 0.3,
            wait_ms=rng.choice((0, 0, 0, 20, 100)),
            hasty=rng.random() < _HASTY_SHARE,
        )


async def make(client: Client, caller: str, call: Call) -> Completion:
    """Call once.

    Raises:
        Ended: No instance responded.
    """
    try:
        response = await client.request(
            layout.upstream_name(caller, call.to),
            call.method,
            f"/call/{call.call}",
            params={
                name: str(int(getattr(call, name)))
                for name in ("asks", "answer", "chunked", "wait_ms")
            },
            headers={"Host": call.to},
            body=content(call.call, call.asks),
            timeout_s=HASTY_S if call.hasty else CALL_S_MAX,
        )
    except NotSent as error:
        raise Ended(Type.FAIL, f"not sent: {error}") from error
    except NoResponse as error:
        raise Ended(_lost(call), f"no answer: {error}") from error
    return Completion(Type.OK, _told(call, response), caller)


def _lost(call: Call) -> Type:
    """Return the outcome of a call without a response: FAIL for a GET, which has no effect; else
    INFO.
    """
    return Type.FAIL if call.method == "GET" else Type.INFO


def _told(call: Call, response: Response) -> dict[str, Any]:
    """Return what a response shows about its call. An error without a denial raises `Ended`."""
    reason = response.headers.get(_REASON, "")
    if reason == _DENIED:
        return {"denied": True}
    if response.status != 200:
        said = response.body[:_SAID_BYTES_MAX].decode("utf-8", "replace").strip()
        text = f"{response.status} {reason}: {said}"
        raise Ended(Type.FAIL if reason in _NOT_SENT else _lost(call), text)
    number = response.headers.get("x-call", "0")
    return {
        "call": int(number),
        "by": response.headers.get("x-instance", ""),
        "version": response.headers.get("x-version", ""),
        "bytes": len(response.body),
        "intact": response.body == content(int(number), len(response.body)),
    }


async def configure(client: Client, node: str, entry: Mapping[str, Any]) -> int | None:
    """Write a configuration entry by check-and-set; return the index of the write.

    Raises:
        Ended: See `write`; also FAIL if another write came in between.
    """
    found = await read(client, node, f"/v1/config/{entry['Kind']}/{entry['Name']}")
    index = 0 if found.status == 404 else shown(found, dict[str, Any])["ModifyIndex"]
    body = msgspec.json.encode(entry)
    response = await write(client, node, "PUT", "/v1/config", params={"cas": str(index)}, body=body)
    if not decoded(response, bool):
        raise Ended(Type.FAIL, "another write came in between", response.index)
    return response.index


async def definition(context: Context, instance: str) -> dict[str, Any]:
    """Return the service definition with which an instance wants to be registered.

    Raises:
        Ended: The instance does not respond.
    """
    found: dict[str, Any] = shown(
        await read(context.client, instance, "/definition"), dict[str, Any]
    )
    return found
