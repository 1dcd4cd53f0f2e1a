"""HTTP checks: 2xx is passing, 429 a warning, everything else critical, as in Consul."""

import asyncio
import re
from base64 import b64encode
from functools import partial
from http import HTTPStatus

import msgspec
from yarl import URL

from raftreg.config.url_secrets import shown_url
from raftreg.model import Status
from raftreg.schema.catalog.checks import CheckDefinition, url_advice
from raftreg_agent.checks.exchange import Answer, Request, exchange
from raftreg_agent.checks.machine import CheckResult
from raftreg_agent.checks.runners import clipped, critical, output_bytes_max, reason, timeout_s
from raftreg_agent.checks.tls import ProbeTls

REDIRECTS_MAX = 10
#: Filters of access logs match this name, so it is the same as Consul's.
USER_AGENT = "Consul Health Check"
_REDIRECTS = frozenset({301, 302, 303, 307, 308})
_KEEP_METHOD = frozenset({307, 308})
#: Headers that a redirect to another host must not carry.
_PRIVATE = frozenset({"authorization", "cookie", "host"})
#: Fabio registers its check with such a URL; Go's HTTP client accepts it.
_IPV4_IN_BRACKETS = re.compile(r"//\[([0-9.]+)\]")
_METHOD = re.compile(r"[A-Z0-9!#$%&'*+.^_`|~-]+\Z")


class HttpRunner:
    """Runner of HTTP checks. It follows redirects unless the definition forbids it.

    Each probe opens a new connection, since new clients have to be served.
    """

    def __init__(self) -> None:
        self._tls = ProbeTls()

    async def run(self, check: CheckDefinition) -> CheckResult:
        """See `Runner`."""
        asked = f"{_method(check)} {shown_url(check.url)}"
        try:
            response = await self._ask(check)
        except TimeoutError:
            return critical(f"{asked}: no answer in {timeout_s(check):g}s", check)
        except (OSError, ValueError) as error:
            return critical(f"{asked}: {reason(error)}", check)
        phrase = response.reason or _phrase(response.status)
        output = response.body.decode("utf-8", "replace")
        text = f"HTTP {asked}: {response.status} {phrase} Output: {output}"
        return CheckResult(_judge(response.status), clipped(text, check))

    async def _ask(self, check: CheckDefinition) -> Answer:
        """Send the request and follow redirects; return the last response."""
        deadline_s = asyncio.get_running_loop().time() + timeout_s(check)
        request = self._request(check)
        for _ in range(REDIRECTS_MAX + 1):
            response = await exchange(
                request, deadline_s=deadline_s, body_bytes_max=output_bytes_max(check)
            )
            target = response.headers.get("location")
            if not (check.follow_redirects and target and response.status in _REDIRECTS):
                return response
            request = _redirected(request, response.status, target)
        raise ValueError(f"more than {REDIRECTS_MAX} redirects")

    def _request(self, check: CheckDefinition) -> Request:
        """Build the request of a definition.

        Raises:
            ValueError: The URL or the method is invalid.
        """
        if advice := url_advice(check.url):
            raise ValueError(advice)
        if not _METHOD.match(_method(check)):
            raise ValueError("this is not an HTTP method")
        url = _parsed(_IPV4_IN_BRACKETS.sub(r"//\1", check.url, count=1))
        return Request(
            url=url,
            method=_method(check),
            headers=_headers(check, url),
            body=check.body.encode(),
            tls=partial(self._tls.context, check),
            server_name=check.tls_server_name,
        )


def _redirected(request: Request, status: int, target: str) -> Request:
    """Build the request that follows a redirect, as browsers and Go's client do.

    Another host gets no credentials. The body is only sent again for status 307 and 308.

    Raises:
        ValueError: The target is no HTTP URL.
    """
    url = request.url.join(_parsed(target))
    if url.scheme not in {"http", "https"}:
        raise ValueError(f"redirected to {shown_url(target)[:256]}")
    headers, method, body = request.headers, request.method, request.body
    if url.host != request.url.host:
        headers = [(name, value) for name, value in headers if name.lower() not in _PRIVATE]
    if status not in _KEEP_METHOD:
        method, body = method if method == "HEAD" else "GET", b""
    return msgspec.structs.replace(request, url=url, method=method, headers=headers, body=body)


def _parsed(url: str) -> URL:
    """Parse a URL.

    Raises:
        ValueError: It is invalid. The text of yarl's error may contain the password.
    """
    try:
        return URL(url)
    except ValueError:
        raise ValueError("invalid host or port in the URL") from None


def _method(check: CheckDefinition) -> str:
    return check.method.upper() or "GET"


def _headers(check: CheckDefinition, url: URL) -> list[tuple[str, str]]:
    """Return the header lines; those of the definition replace the defaults."""
    given = [(name, value) for name, values in check.headers.items() for value in values]
    names = {name.lower() for name, _ in given}
    ours = [
        ("User-Agent", USER_AGENT),
        ("Accept", "text/plain, text/*, */*"),
        ("Accept-Encoding", "identity"),  # the output is for people
    ]
    if url.user is not None:
        pair = f"{url.user}:{url.password or ''}".encode()
        ours.append(("Authorization", f"Basic {b64encode(pair).decode()}"))
    return [(name, value) for name, value in ours if name.lower() not in names] + given


def _judge(status: int) -> Status:
    if 200 <= status < 300:
        return Status.PASSING
    return Status.WARNING if status == HTTPStatus.TOO_MANY_REQUESTS else Status.CRITICAL


def _phrase(status: int) -> str:
    try:
        return HTTPStatus(status).phrase
    except ValueError:
        return ""
