"""Rows of the table: requests for both sides, with the intended differences."""

from collections.abc import Mapping
from typing import Any

import msgspec

#: Intended differences, for `Request.meant`.
BAD_ID = {"*": "a malformed id is treated as unknown; Consul returns 500"}
STRICT = {"*": "refused as a probable mistake; Consul accepts it"}
LENIENT = {"*": "accepted; Consul refuses it without a benefit"}
NEWER = {"status": "newer than Consul 1.8"}
OWN = {"status": "raftreg's own"}
NAMESPACES = {"*": "the default namespace exists; Consul refuses it without Enterprise"}


class Request(msgspec.Struct, frozen=True):
    """A request of the table.

    Attributes:
        method, path: Request line. In path and body, `{name}` stands for a kept value and `{host}`
            for the address of the side.
        body: Body; anything but a text is sent as JSON.
        keep: Name under which `ID` of the response is kept.
        unordered: The order of lists in the response is random, and not compared.
        exact: Also compare error texts and cache headers.
        meant: Reasons of intended differences by place (with `*`).
        fault: Known faults by place (with `*`).
    """

    method: str
    path: str
    body: Any = None
    keep: str = ""
    unordered: bool = False
    exact: bool = False
    headers: Mapping[str, str] = {}
    meant: Mapping[str, str] = {}
    fault: Mapping[str, str] = {}

    def __str__(self) -> str:
        body = "" if self.body is None else f" {str(self.body)[:100]}"
        return f"{self.method} {self.path[:100]}{body}"

    def sent(self, kept: Mapping[str, str]) -> tuple[str, str, bytes | None]:
        """Return method, path and body, with the kept values."""
        if self.body is None:
            body = None
        else:
            text = (
                self.body if isinstance(self.body, str) else msgspec.json.encode(self.body).decode()
            )
            body = _filled(text, kept).encode()
        return self.method, _filled(self.path, kept), body


def get(path: str, **more: Any) -> Request:
    """Return a GET request."""
    return Request("GET", path, **more)


def put(path: str, body: Any = None, **more: Any) -> Request:
    """Return a PUT request."""
    return Request("PUT", path, body, **more)


def post(path: str, body: Any = None, **more: Any) -> Request:
    """Return a POST request."""
    return Request("POST", path, body, **more)


def delete(path: str, **more: Any) -> Request:
    """Return a DELETE request."""
    return Request("DELETE", path, **more)


def _filled(text: str, kept: Mapping[str, str]) -> str:
    for name, value in kept.items():
        text = text.replace(f"{{{name}}}", value)
    return text
