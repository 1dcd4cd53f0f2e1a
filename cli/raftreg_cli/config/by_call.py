"""Warnings about services of HTTP/2 and gRPC that `raftreg proxy` carries as TCP."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from raftreg.errors import RaftregError
from raftreg.schema.catalog.proxies import HTTP2, PASSED_AS_TCP
from raftreg_cli.call import Call

_ANSWER_S: Final = 3.0
_NOTE: Final = (
    "Note: only `raftreg envoy` balances, routes and retries HTTP/2 and gRPC by call. "
    "`raftreg proxy` carries them as TCP."
)


async def passed_as_tcp(call: Call) -> tuple[Mapping[str, str], ...]:
    """Return the findings of the servers; none if they can't be asked."""
    try:
        # Another client, or the command would report that its results were filtered.
        last = call.client.last_good
        async with call.connect([last] if last else call.addresses) as client:
            response = await client.request(
                "GET",
                "/v1/mesh/findings",
                params={"kind": PASSED_AS_TCP},
                deadline_s=_ANSWER_S,
                repeat_s=0.0,
            )
        return tuple(response.json()["Findings"])
    except RaftregError:
        return ()


async def warnings(call: Call, entries: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the lines about valid entries. Without a known sidecar, a protocol gets a note."""
    bodies = [{key.lower(): value for key, value in each.items()} for each in entries]
    names = {str(each.get("name")).lower() for each in bodies}
    is_for_all = any(each.get("kind") == "proxy-defaults" for each in bodies)
    protocols = {
        str(each.get("protocol") or _in_config(each.get("config"))).lower() for each in bodies
    }
    return [
        f"Warning: {each['What']} {each['Why']} {each['Fix']}"
        for each in await passed_as_tcp(call)
        if is_for_all or each["Service"].lower() in names
    ] or ([_NOTE] if protocols & HTTP2 else [])


def _in_config(config: object) -> object:
    return config.get("protocol") if isinstance(config, Mapping) else None
