"""Responses of servers, in the form in which an agent passes them on. Pure."""

import re
from collections.abc import Mapping
from typing import Final

import msgspec

from raftreg.client.http import Response
from raftreg.http.fastpath.responses import PreparedResponse
from raftreg.http.reply import GZIP_HEAD, Reply, gzip_bytes, header, header_value, is_worth_packing

#: Headers of one connection (RFC 9110, section 7.6.1), and those that the agent writes itself.
_HOP_BY_HOP: Final = frozenset(
    {
        "connection",
        "content-encoding",
        "content-length",
        "content-type",
        "date",
        "keep-alive",
        "server",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
        "vary",
    }
)
#: A head as `raftreg.http.reply` writes it, to which no rule of forwarding applies: it reports no
#: error, its data is less than a second old, and its body has less than a million bytes.
PLAIN_HEAD: Final = re.compile(
    rb"HTTP/1\.1 (200|404) [ -~]*\r\n"
    rb"Content-Type: ([ -~]*)\r\n"
    rb"Vary: Accept-Encoding\r\n"
    rb"((?:X-(?!Raftreg-Error|Consul-LastContact: \d{4})[\w-]+: [ -~]*\r\n)*)"
    rb"Date: ([ -~]*)\r\n"
    rb"Content-Length: (?P<length>\d{1,6})\r\n\r\n"
)
_INDEX_LINE: Final = re.compile(rb"^X-Consul-Index: (\d{1,20})\r\n", re.IGNORECASE | re.MULTILINE)


class ServerResponse(msgspec.Struct, frozen=True, gc=False):
    """A response without the headers of its connection; see `Reply` for the attributes.

    It keeps the server's date (RFC 9110, section 6.6.1): clients compare that clock with theirs.
    """

    body: bytes
    status: int
    kind: bytes
    head: bytes
    date: bytes

    @classmethod
    def of(cls, response: Response) -> ServerResponse:
        """Convert a response that the client has parsed."""
        headers = response.headers
        return cls(
            response.body,
            response.status,
            headers.get("Content-Type", "application/octet-stream").encode("latin-1", "replace"),
            b"".join(header(name, value) for name, value in end_to_end(headers).items()),
            header_value(headers.get("Date", "")).encode("ascii", "replace"),
        )

    @classmethod
    def plain(cls, head: re.Match[bytes], body: bytes) -> ServerResponse:
        """Convert a response whose head matches `PLAIN_HEAD`."""
        status, kind, lines, date, _ = head.groups()
        return cls(body, int(status), kind, lines, date)

    def without_index(self) -> tuple[ServerResponse, int]:
        """Return the response without `X-Consul-Index`, and that index; 0 if it has none."""
        found = _INDEX_LINE.search(self.head)
        if found is None:
            return self, 0
        head = self.head[: found.start()] + self.head[found.end() :]
        return msgspec.structs.replace(self, head=head), int(found[1])

    def prepared(self, *, gzip: bool) -> PreparedResponse:
        """Return it for the fast path, compressed if `gzip` is set and the size is right."""
        sent = self.packed() if gzip else self
        return PreparedResponse(sent.body, sent.status, sent.kind, sent.head)

    def reply(self, *, gzip: bool) -> Reply:
        """Return it for aiohttp; see `prepared`."""
        sent = self.packed() if gzip else self
        return Reply(sent.body, sent.status, sent.kind, sent.head, sent.date.decode("ascii"))

    def packed(self) -> ServerResponse:
        """Return it compressed, if the size is right."""
        if not is_worth_packing(self.body):
            return self
        return msgspec.structs.replace(self, body=gzip_bytes(self.body), head=self.head + GZIP_HEAD)


def end_to_end(headers: Mapping[str, str]) -> dict[str, str]:
    """Return the headers of a response that are meant for the client."""
    return {name: value for name, value in headers.items() if name.lower() not in _HOP_BY_HOP}
