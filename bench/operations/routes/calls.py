"""Description of a route's ordinary call, and its form as an operation."""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from bench.holds.request import Request, Token
from bench.operations.operation import Operation, Scope, Step
from bench.operations.site import Site

#: Concurrent calls. A single request mostly costs the wake-up of idle processes.
_AT_ONCE = {Scope.ONE: 16, Scope.ALL: 8}
_PLACEHOLDER = re.compile(rb"\{([\w-]+)\}")


def request(line: str, body: Any = None, **fields: Any) -> Request:
    """Return a request with `{name}` for kept values, also in the strings of a JSON body.

    A GET has the wide token unless another is given, so that its rows are filtered.
    """
    if line.startswith("GET "):
        fields.setdefault("token", Token.WIDE)
    if body is None or callable(body):
        return Request(line, body, **fields)
    text = body if isinstance(body, bytes) else msgspec.json.encode(body)
    return Request(
        line,
        lambda kept: _PLACEHOLDER.sub(lambda name: str(kept[name[1].decode()]).encode(), text),
        **fields,
    )


_CHANGES = (
    request("PUT /v1/kv/app/changed", b"{n}"),
    request(
        "PUT /v1/catalog/register",
        {
            "Node": "big-0",
            "Address": "10.2.0.1",
            "NodeMeta": {"change": "{n}"},
            "Service": {"Service": "big", "Port": 80, "Meta": {"change": "{n}"}},
        },
    ),
    request(
        "PUT /v1/config",
        {"Kind": "service-resolver", "Name": "changed", "ConnectTimeout": "1{n}ms"},
    ),
)


class Call(msgspec.Struct, frozen=True):
    """An ordinary call of a route; see `Operation` for the attributes.

    Attributes:
        request: The request, with those that prepare a call and clean up.
    """

    request: Request
    scope: Scope
    at_once: int
    in_consul: bool = False
    consul_times: float = 1.0

    def operation(self) -> Operation:
        """Return the operation. Reads of everything follow a `change`."""
        request = self.request
        before = _step(request.before)
        if self.scope is Scope.ALL and before is None:
            before = self._change
        return Operation(
            name=request.but(token=Token.MANAGEMENT).name,
            scope=self.scope,
            run=lambda site, kept: site.send(request, kept),
            before=before,
            after=_step(request.after),
            at_once=self.at_once,
            in_consul=self.in_consul,
            consul_times=self.consul_times,
            needs_tokens=any(each in request.line for each in ("/acl/", "denials", "token")),
        )

    async def _change(self, site: Site, kept: dict[str, Any]) -> None:
        if kept["n"] % self.at_once == 0:  # once for the concurrent calls
            await change(site, kept)


async def change(site: Site, kept: dict[str, Any]) -> None:
    """Write to the most used tables, so that no cached response is valid."""
    for each in _CHANGES:
        await site.send(each, kept)


def _step(requests: Sequence[Request]) -> Step | None:
    async def send(site: Site, kept: dict[str, Any]) -> None:
        for each in requests:
            await site.send(each, kept)

    return send if requests else None


def one(line: str | Request, body: Any = None, *, at_once: int = 0, **fields: Any) -> Call:
    """Return a call that concerns one thing. The arguments are those of `request`, or a request."""
    made = request(line, body, **fields) if isinstance(line, str) else line.but(**fields)
    return Call(made, Scope.ONE, at_once or _AT_ONCE[Scope.ONE])


def everything(line: str, body: Any = None, *, at_once: int = 0, **fields: Any) -> Call:
    """Return a call whose job grows with the registry. See `request` for the arguments."""
    return Call(request(line, body, **fields), Scope.ALL, at_once or _AT_ONCE[Scope.ALL])


def lifecycle(
    create: Request, delete: Request, *others: Request, at_once: int = 0
) -> Iterator[Call]:
    """Yield the calls that create a thing, use it and delete it. Each call has its own thing."""
    yield one(create, after=[delete], at_once=at_once)
    for each in others:
        yield one(each, before=[create, *each.before], after=[delete], at_once=at_once)
    yield one(delete, before=[create], at_once=at_once)


def in_consul(calls: Iterable[Call]) -> Iterator[Call]:
    """Yield the calls as those of routes that Consul 1.8 has."""
    return (msgspec.structs.replace(each, in_consul=True) for each in calls)
