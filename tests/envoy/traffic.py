"""Requests of clients and responses of servers, with their outcome through each sidecar.

A row that is named after a program has the bytes that the program sent: curl 7.88, Wget 1.21, nginx
1.22, HAProxy 2.6, Java 17, Go 1.26, Node.js 26 and Python 3.15. Other rows follow RFC 9112.
"""

from tests.envoy.wire import Exchange, Outcome

HOST = "Host: 127.0.0.1:9191"
CURL = ("User-Agent: curl/7.88.1", "Accept: */*")
JAVA = (
    "User-Agent: Java/17.0.15",
    HOST,
    "Accept: text/html, image/gif, image/jpeg, */*; q=0.2",
    "Connection: keep-alive",
)
JAVA_H2C = (
    HOST,
    "HTTP2-Settings: AAEAAEAAAAIAAAAAAAMAAAAAAAQBAAAAAAUAAEAAAAYABgAA",
    "Upgrade: h2c",
    "User-Agent: Java-http-client/17.0.15",
)
GO = (HOST, "User-Agent: Go-http-client/1.1")
GZIP = "Accept-Encoding: gzip"
FORM = "Content-Type: application/x-www-form-urlencoded"
CHUNKED = "Transfer-Encoding: chunked"
H2C = "Connection: Upgrade, HTTP2-Settings"
GET, POST, OK = "GET / HTTP/1.1", "POST / HTTP/1.1", "HTTP/1.1 200 OK"
#: Stands for the name of the called service.
SERVICE = "(service)"

REFUSED = Outcome(400, "bad-request")
FAILED = Outcome(502, "upstream-failed")
NOT_UPGRADED = Outcome(changed={"upgrade": None})
NAMED = Outcome(changed={"host": SERVICE})
PASSES = Outcome()
NO_PATH = Outcome(404, "bad-request")
UNFOLDED = Outcome(changed={"X-A": "1 2", "2": None})
WITH_PHRASE = Outcome(changed={":line": "200 OK"})


def message(*lines: str, body: str = "") -> bytes:
    """Encode a message."""
    return "\r\n".join((*lines, "", body)).encode()


def sends(
    *lines: str, body: str = "", gets: Outcome = PASSES, envoy: Outcome | None = None
) -> Exchange:
    """Return the row of a request; by default it arrives unchanged."""
    return Exchange(message(*lines, body=body), gets, envoy)


def responds(
    *lines: str,
    body: str = "",
    to: tuple[str, ...] = (GET, HOST),
    gets: Outcome | None = None,
    envoy: Outcome | None = None,
) -> Exchange:
    """Return the row of a response; by default it arrives unchanged."""
    outcome = gets or Outcome(int(lines[0].split()[1]))
    return Exchange(message(*to), outcome, envoy, message(*lines, body=body))


def not_ascii(target: str, *lines: str) -> Exchange:
    """Return the row of a request whose target has an `ä`."""
    encoded = Outcome(changed={":line": f"GET {target.replace('ä', '%C3%A4')}"})
    return sends(f"GET {target} HTTP/1.1", *lines, gets=encoded, envoy=REFUSED)


def many(count: int) -> list[str]:
    """Return header lines with different names."""
    return [f"X-{at}: 1" for at in range(count)]


def upgrade(protocol: str, envoy: Outcome | None = None) -> Exchange:
    """Return the row of an upgrade that the server accepts."""
    lines = ("Connection: Upgrade", f"Upgrade: {protocol}")
    return responds("HTTP/1.1 101 Switching Protocols", *lines, to=(GET, HOST, *lines), envoy=envoy)


REQUESTS = {
    "curl": sends(GET, HOST, *CURL),
    "curl -I": sends("HEAD / HTTP/1.1", HOST, *CURL),
    "curl -X POST": sends(POST, HOST, *CURL),
    "curl --http1.0": sends("GET / HTTP/1.0", HOST, *CURL),
    "curl --http1.0 -X POST": sends("POST / HTTP/1.0", HOST, *CURL),
    "curl --http1.0 -H Host:": sends("GET / HTTP/1.0", *CURL, gets=NAMED),
    "curl -H Host:": sends(GET, *CURL, gets=REFUSED),
    "curl -H Host;": sends(GET, "Host:", *CURL),
    "curl --http2": sends(
        *(GET, HOST, *CURL, H2C, "Upgrade: h2c", "HTTP2-Settings: AAMAAABkAAQCAAAAAAIAAAAA"),
        gets=NOT_UPGRADED,
    ),
    "curl -H Expect": sends(
        POST, HOST, *CURL, "Expect: 100-continue", "Content-Length: 3", FORM, body="a=1"
    ),
    "curl -x": sends(
        *("GET http://api/x HTTP/1.1", "Host: api", *CURL, "Proxy-Connection: Keep-Alive"),
        gets=Outcome(changed={":line": "GET /x"}),
    ),
    "curl, UTF-8": not_ascii("/%c3%a4?q=ä", HOST, *CURL),
    "curl -g": sends("GET /?a[]={1}| HTTP/1.1", HOST, *CURL),
    "curl --request-target *": sends("OPTIONS * HTTP/1.1", HOST, *CURL, envoy=NO_PATH),
    "curl --tr-encoding": sends(GET, HOST, *CURL, "Connection: TE", "TE: gzip"),
    "wget": sends(
        *(GET, HOST, "User-Agent: Wget/1.21.3", "Accept: */*", "Accept-Encoding: identity"),
        "Connection: Keep-Alive",
    ),
    "urllib": sends(
        *(GET, "Accept-Encoding: identity", HOST, "User-Agent: Python-urllib/3.15"),
        "Connection: close",
    ),
    "node fetch": sends(
        *(GET, HOST.lower(), "connection: keep-alive", "accept: */*", "accept-language: *"),
        *("sec-fetch-mode: cors", "user-agent: node", "accept-encoding: gzip, deflate"),
    ),
    "nginx": sends("GET / HTTP/1.0", HOST, "Connection: close", *CURL),
    "nginx with an upstream block": sends(
        *("POST /u HTTP/1.0", "Host: my_api", "Connection: close", "Content-Length: 3", *CURL),
        FORM,
        body="a=1",
    ),
    "nginx for WebSockets, plain call": sends(GET, "Connection: upgrade", HOST, *CURL),
    "nginx for WebSockets, without 1.1": sends(
        *("GET /o HTTP/1.0", "Upgrade: websocket", "Connection: upgrade", HOST, *CURL),
        gets=NOT_UPGRADED,
        envoy=Outcome(changed={":body": ""}),
    ),
    "haproxy httpchk": sends("OPTIONS / HTTP/1.0", gets=NAMED),
    "haproxy httpchk GET": sends("GET /health HTTP/1.0", gets=NAMED),
    "haproxy httpchk OPTIONS *": sends("OPTIONS * HTTP/1.0", gets=NAMED, envoy=NO_PATH),
    "haproxy httpchk 1.1": sends("GET /health HTTP/1.1", "connection: close", gets=REFUSED),
    "haproxy http-check send": sends("GET /health HTTP/1.1", "host: api", "connection: close"),
    "HttpURLConnection": sends(GET, *JAVA),
    "HttpURLConnection, UTF-8": not_ascii("/j2?q=ä", *JAVA),
    "HttpURLConnection, streaming": sends(
        POST, *JAVA, FORM.replace("-Type", "-type"), CHUNKED, body="3\r\na=1\r\n0\r\n\r\n"
    ),
    "java.net.http": sends(GET, H2C, "Content-Length: 0", *JAVA_H2C, gets=NOT_UPGRADED),
    "java.net.http, POST": sends(
        *(POST, H2C, "Content-Length: 3", "Expect: 100-Continue", *JAVA_H2C),
        body="a=1",
        gets=NOT_UPGRADED,
    ),
    "go": sends(GET, *GO, GZIP),
    "go, UTF-8": not_ascii("/%C3%A4?q=ä", *GO, GZIP),
    "go, trailer": sends(
        POST, *GO, CHUNKED, "Trailer: X-Sum", GZIP, body="3\r\na=1\r\n0\r\nX-Sum: 1\r\n\r\n"
    ),
    "go, proxy": sends(
        *("GET http://api/g4 HTTP/1.1", "Host: api", GO[1], GZIP),
        gets=Outcome(changed={":line": "GET /g4"}),
    ),
    "offer of TLS": sends(GET, HOST, "Upgrade: TLS/1.2", "Connection: Upgrade", gets=NOT_UPGRADED),
    "Upgrade alone": sends(GET, HOST, "Upgrade: websocket", gets=NOT_UPGRADED),
    "HTTP/1.0 with keep-alive": sends("GET / HTTP/1.0", HOST, "Connection: Keep-Alive"),
    "headers of a front proxy": sends(
        GET, HOST, "X-Forwarded-Proto: https", "X-Real-IP: 192.0.2.1", "X-Request-Id: a"
    ),
    "underscore in a name": sends(GET, HOST, "api_key: 1"),
    "dot in a name": sends(GET, HOST, "a.b: 1"),
    "empty value": sends(GET, HOST, "X-A:"),
    "UTF-8 in a value": sends(GET, HOST, "X-A: ä"),
    "repeated header": sends(GET, HOST, "X-A: 1", "X-A: 2", "Cookie: a=1", "Cookie: b=2"),
    "header named in Connection": sends(
        GET, HOST, "Connection: X-A", "X-A: 1", gets=Outcome(changed={"X-A": None})
    ),
    "GET with a body": sends(GET, HOST, "Content-Length: 2", body="{}"),
    "chunk extension": sends(POST, HOST, CHUNKED, body="1;a=b\r\nx\r\n0\r\n\r\n"),
    "WebDAV": sends("PROPFIND / HTTP/1.1", HOST),
    "QUERY": sends("QUERY / HTTP/1.1", HOST, FORM, "Content-Length: 3", body="a=1"),
    "method of a cache": sends("BAN / HTTP/1.1", HOST),
    "method in lower case": sends("get / HTTP/1.1", HOST, gets=REFUSED),
    "CONNECT": sends("CONNECT api:80 HTTP/1.1", "Host: api:80", gets=Outcome(405, "bad-request")),
    "empty line first": sends("", GET, HOST),
    "path that is not normal": sends("GET //a/../b%2Fc;d=1 HTTP/1.1", HOST),
    "UTF-8 in a path": not_ascii("/ä", HOST),
    "percent sign in a query": sends("GET /?a=5% HTTP/1.1", HOST),
    "percent sign in a path": sends("GET /5% HTTP/1.1", HOST, gets=REFUSED, envoy=PASSES),
    "fragment": sends("GET /#a HTTP/1.1", HOST, gets=REFUSED),
    "space in a path": sends("GET /a b HTTP/1.1", HOST, gets=REFUSED),
    "https URL": sends(
        "GET https://api/ HTTP/1.1",
        "Host: api",
        gets=REFUSED,
        envoy=Outcome(changed={":line": "GET /"}),
    ),
    "IPv6 host": sends(GET, "Host: [::1]:9191"),
    "line of 15 KB": sends(f"GET /?{'a' * 15_000} HTTP/1.1", HOST),
    "line of 17 KB": sends(
        f"GET /?{'a' * 17_000} HTTP/1.1", HOST, gets=Outcome(414, "bad-request"), envoy=PASSES
    ),
    "head of 63 KB": sends(GET, HOST, f"Cookie: {'a' * 63_000}"),
    "head of 70 KB": sends(GET, HOST, f"Cookie: {'a' * 70_000}", gets=Outcome(431, "bad-request")),
    "95 headers": sends(GET, HOST, *many(94)),
    "150 headers": sends(GET, HOST, *many(149), gets=Outcome(431, "bad-request")),
    "two hosts": sends(
        GET, HOST, "Host: b", gets=REFUSED, envoy=Outcome(changed={"host": "127.0.0.1:9191,b"})
    ),
    "two lengths": sends(POST, HOST, "Content-Length: 0", "Content-Length: 1", gets=REFUSED),
    "length and chunks": sends(
        POST, HOST, "Content-Length: 5", CHUNKED, body="0\r\n\r\n", gets=REFUSED
    ),
    "compressed chunks": sends(
        *(POST, HOST, "Transfer-Encoding: gzip, chunked"),
        body="0\r\n\r\n",
        gets=Outcome(501, "bad-request"),
    ),
    "space before a colon": sends(GET, HOST, "X-A : 1", gets=REFUSED),
    "folded line": sends(GET, HOST, "X-A: 1", " 2", gets=REFUSED, envoy=UNFOLDED),
    "LF alone": Exchange(b"GET / HTTP/1.1\nHost: api\n\n", REFUSED, PASSES),
    "unknown expectation": sends(GET, HOST, "Expect: x", gets=REFUSED, envoy=PASSES),
    "unknown version": sends(
        "GET / HTTP/1.2", HOST, gets=Outcome(505, "bad-request"), envoy=PASSES
    ),
}

EMPTY = "Content-Length: 0"
RESPONSES = {
    "chunks": responds(OK, CHUNKED, body="2\r\nok\r\n0\r\n\r\n"),
    "chunks to HTTP/1.0": responds(
        OK, CHUNKED, body="2\r\nok\r\n0\r\n\r\n", to=("GET / HTTP/1.0", HOST)
    ),
    "trailer": responds(
        *(OK, CHUNKED, "Trailer: X-Sum"),
        body="2\r\nok\r\n0\r\nX-Sum: 1\r\n\r\n",
        to=(GET, HOST, "Connection: TE", "TE: trailers"),
    ),
    "no length": responds(OK, body="ok"),
    "HTTP/1.0": responds("HTTP/1.0 200 OK", "Server: BaseHTTP/0.6", body="ok"),
    "no phrase": responds("HTTP/1.1 200 ", EMPTY, envoy=WITH_PHRASE),
    "no space after the status": responds("HTTP/1.1 200", EMPTY, envoy=WITH_PHRASE),
    "own phrase": responds("HTTP/1.1 400 No such user", EMPTY),
    "403": responds("HTTP/1.1 403 Forbidden", EMPTY),
    "status 999": responds("HTTP/1.1 999 Request denied", EMPTY),
    "HEAD with a length": responds(OK, "Content-Length: 5", to=("HEAD / HTTP/1.1", HOST)),
    "HEAD with chunks": responds(OK, CHUNKED, to=("HEAD / HTTP/1.1", HOST)),
    "204": responds("HTTP/1.1 204 No Content"),
    "204 with length 0": responds("HTTP/1.1 204 No Content", EMPTY),
    "204 with a length": responds("HTTP/1.1 204 No Content", "Content-Length: 2", envoy=FAILED),
    "204 with chunks": responds("HTTP/1.1 204 No Content", CHUNKED, envoy=FAILED),
    "304 with a length": responds("HTTP/1.1 304 Not Modified", "Content-Length: 5"),
    "304 with chunks": responds("HTTP/1.1 304 Not Modified", CHUNKED),
    "100 unasked": responds("HTTP/1.1 100 Continue", "", OK, "Connection: close", gets=PASSES),
    "103": responds(
        *("HTTP/1.1 103 Early Hints", "Link: </a>", "", OK, "Connection: close"),
        gets=PASSES,
        envoy=Outcome(changed={":interim": None}),
    ),
    "WebSocket": upgrade("websocket"),
    "WebSocket with capitals": upgrade("WebSocket"),
    "WebSocket refused": responds(
        "HTTP/1.1 401 Unauthorized",
        EMPTY,
        to=(GET, HOST, "Connection: keep-alive, Upgrade", "Upgrade: websocket"),
    ),
    "WebSocket redirected": responds(
        *("HTTP/1.1 302 Found", "Location: /login", EMPTY),
        to=(GET, HOST, "Connection: Upgrade", "Upgrade: websocket"),
        envoy=Outcome(302, changed={"Location": None, "location": "/login"}),
    ),
    "upgrade to SPDY": upgrade("SPDY/3.1"),
    "upgrade to TCP": upgrade("tcp"),
    "other upgrade": upgrade("other", envoy=REFUSED),
    "offer of HTTP/2": responds(
        OK, "Upgrade: h2,h2c", "Connection: Upgrade", EMPTY, gets=NOT_UPGRADED
    ),
    "cookies": responds(OK, "Set-Cookie: a=1", "Set-Cookie: b=2", EMPTY),
    "unusual headers": responds(OK, "a_b: 1", "ETag: ä", "X-A:", EMPTY),
    "head of 63 KB": responds(OK, f"Set-Cookie: {'a' * 63_000}", EMPTY),
    "head of 70 KB": responds(OK, f"Set-Cookie: {'a' * 70_000}", EMPTY, gets=FAILED),
    "95 headers": responds(OK, *many(93), EMPTY),
    "150 headers": responds(OK, *many(148), EMPTY, gets=FAILED),
    "equal lengths": responds(
        OK, "Content-Length: 2", "Content-Length: 2", body="ok", envoy=FAILED
    ),
    "two lengths": responds(OK, "Content-Length: 2", "Content-Length: 1", body="ok", gets=FAILED),
    "length and chunks": responds(OK, "Content-Length: 5", CHUNKED, body="0\r\n\r\n", gets=FAILED),
    "chunked twice": responds(OK, CHUNKED, CHUNKED, body="0\r\n\r\n", gets=FAILED),
    "space before a colon": responds(OK, "X-A : 1", EMPTY, gets=FAILED),
    "folded line": responds(OK, "X-A: 1", " 2", EMPTY, gets=FAILED, envoy=UNFOLDED),
    "LF alone": responds(f"{OK}\n{EMPTY}\n", gets=FAILED, envoy=PASSES),
    "not HTTP": responds("-ERR unknown command", gets=FAILED),
    "nothing": Exchange(response=b"", outcome=FAILED),
}
