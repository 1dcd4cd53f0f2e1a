"""Expensive forms of a request that apply to many routes."""

from collections.abc import Iterator
from urllib.parse import quote_plus

from bench.holds.request import Request, Token
from raftreg.http.reply import AGENT_HEADER
from raftreg.schema.filter import EXPRESSION_CHARS_MAX, MATCHES_MAX

#: Statuses of a refusal by a limit.
TOO_MUCH = (400, 413)
#: The feed for an agent, up to the first beat after its whole content.
VIEW = Request("GET /v1/internal/view?acl", headers={AGENT_HEADER: "edge"}, until=b"\xa4beat")
#: Upper bound of what a short pattern takes from the budget of a request.
SHORT_PATTERN_INSTRUCTIONS = 110
_GZIP = {"Accept-Encoding": "gzip"}


def listing(line: str, field: str = "", *, agent: bool = False) -> Iterator[Request]:
    """Yield a long read for each kind of caller, and in its most expensive encoding.

    Args:
        line: Method and target.
        field: A text of the rows, for the longest filter; "": the route has no filter.
        agent: Send it to the agent.
    """
    plain = Request(line, agent=agent)
    yield plain
    yield plain.but(token=Token.WIDE, headers=_GZIP, about="gzip")
    yield plain.asking("pretty", token=Token.WIDE, headers=_GZIP, about="gzip")
    yield plain.but(token=Token.NARROW, expect=(200, 403, 404))
    yield plain.but(token=Token.NONE, expect=(200, 403, 404))
    if field:
        yield filtered(plain, f"{field} == x%d", MATCHES_MAX, "clauses")


def filtered(
    request: Request, clause: str, count: int, about: str, expect: tuple[int, ...] = (200, 413)
) -> Request:
    """Return a request with a filter of numbered clauses, as many as fit up to `count`.

    Status 413 is the end of the CPU time for one response, which depends on the machine.
    """
    text = " or ".join(clause % n for n in range(count))
    if len(text) > EXPRESSION_CHARS_MAX:
        text = text[:EXPRESSION_CHARS_MAX].rpartition(" or ")[0]
    about = f"filter of {text.count(' or ') + 1} {about}"
    return request.asking(f"filter={quote_plus(text)}", about=about, expect=expect)


def costly_pattern(number: int | str) -> str:
    """Return one of many short regular expressions that take long to compile."""
    return rf"\pL{{40}}{number}"


def streamed(line: str, *, agent: bool = False) -> Request:
    """Return a read as a stream of events, up to the end of its snapshot."""
    return Request(
        line,
        about="event stream",
        token=Token.WIDE,
        headers={"Accept": "text/event-stream"},
        agent=agent,
        until=b'"More":false',
    )


def refused(request: Request) -> Request:
    """Return a request without its token, which is then refused."""
    return request.but(token=Token.NONE, expect=(403, *TOO_MUCH), before=(), after=(), keep=None)


def also_refused(request: Request) -> tuple[Request, Request]:
    """Return a request without its token, and with it."""
    return refused(request), request
