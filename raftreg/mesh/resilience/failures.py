"""Failures of one instance, and the pages of which they say something. Pure.

    evidence                                   covers
    a URL failed                               that URL with that method
    5 URLs failed that differ only in ids      any value of the ids that differed: `/v1/item/*`
    20 such patterns failed                    the longest prefix that 10 of them share
    the last request was not even begun        all pages

The default breaker refuses a page that the failures of every instance cover. Outlier detection
ejects an instance whose failures cover pages that others then serve. Envoy's `breaker.lua` has the
same table. See docs/adr/0052-what-a-request-causes-by-itself.md.
"""

import re
from itertools import starmap
from typing import Final, NamedTuple

from raftreg.mesh.resilience.retry_on import NOT_BEGUN
from raftreg.mesh.types import Call, Outcome

_URLS_MAX: Final = 5
_PATTERNS_MAX: Final = 20
_PREFIXES_MAX: Final = 8
_PATTERN_LENGTH_MAX: Final = 256
#: A segment of the path or a part of the query that has a digit.
_ID: Final = re.compile(r"(?<![^/?&=])[^/?&=\d]*+\d[^/?&=]*")
#: A segment that people may not see: an id, and all else that is not a few short words.
_HIDDEN: Final = re.compile(r"/(?!(?:[._-]?[A-Z]?[a-z]{1,15}(?![a-z])){1,4}+(?:/|\Z))[^/]+")
_METHODS: Final = frozenset({"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"})
PATH_NAME_CHARS_MAX: Final = 80


class Page(NamedTuple):
    """URL and method of a call: their hash, the URL, both with 0 for each id, and the ids."""

    url: int
    text: str
    pattern: str
    ids: list[str]


class _Failed(NamedTuple):
    """Failed pages of one pattern: their hashes, the first URL, and the ids that all share."""

    urls: set[int]
    text: str
    ids: dict[int, str]


def page_of(call: Call) -> Page:
    """Return the page of a call. All TCP connections have the same page."""
    url = f"{call.path}?{'&'.join(map('='.join, call.query.items()))}"
    text = url[:_PATTERN_LENGTH_MAX]
    pattern = f"{_ID.sub('0', text)} {call.method[:16]}"
    return Page(hash((url, call.method)), text, pattern, _ID.findall(text))


def path_name(call: Call) -> str:
    """Return the pattern of a call's page for people, without its query: `GET /orders/*/items`."""
    path = call.path[:_PATTERN_LENGTH_MAX] if call.path.startswith("/") else "/*"
    method = call.method if call.method in _METHODS else "*"
    return f"{method} {_HIDDEN.sub('/*', path)}"[:PATH_NAME_CHARS_MAX]


def _common_prefix(first: str, second: str) -> str:
    differences = (at for at, char in enumerate(first) if char != second[at : at + 1])
    return first[: next(differences, None)]


class Failures:
    """Failed attempts at one instance, in bounded memory.

    Attributes:
        count: Their number.
        unreachable: Whether the instance did not begin the last one.
    """

    __slots__ = ("_failed", "_prefixes", "count", "unreachable")

    def __init__(self) -> None:
        self.count = 0
        self.uncover()

    def uncover(self) -> None:
        """Forget which pages have failed, but not how often."""
        self.unreachable = False
        self._failed: dict[str, _Failed] = {}
        self._prefixes: tuple[str, ...] = ()

    def add(self, page: Page, outcome: Outcome) -> None:
        """Note a failed attempt."""
        self.count += 1
        self.unreachable = outcome.unbegun or outcome.failure in NOT_BEGUN
        if self.covers(page):
            return
        first = _Failed(set(), page.text, dict(enumerate(page.ids)))
        urls, text, ids = self._failed.get(page.pattern, first)
        shared = dict(ids.items() & first.ids.items())
        self._failed[page.pattern] = _Failed(urls | {page.url}, text, shared)
        if len(self._failed) >= _PATTERNS_MAX:
            texts = sorted(each.text for each in self._failed.values())
            ends = zip(texts, texts[_PATTERNS_MAX // 2 - 1 :], strict=False)
            prefix = max(starmap(_common_prefix, ends), key=len)
            self._prefixes = (prefix, *self._prefixes)[:_PREFIXES_MAX]
            self._failed = {k: v for k, v in self._failed.items() if not v.text.startswith(prefix)}

    def covers(self, page: Page | None) -> bool:
        """Return whether these failures show that a page fails; None: that all pages fail."""
        if self.unreachable or page is None:
            return self.unreachable
        if page.text.startswith(self._prefixes):
            return True
        if (failed := self._failed.get(page.pattern)) is None:
            return False
        is_like = all(page.ids[at] == each for at, each in failed.ids.items())
        return page.url in failed.urls or (is_like and len(failed.urls) >= _URLS_MAX)
