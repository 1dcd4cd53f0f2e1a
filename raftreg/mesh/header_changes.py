"""Changes of headers and paths on the way through a proxy. Pure."""

import re
from collections.abc import Iterable, Mapping
from typing import Final
from urllib.parse import quote, unquote

import msgspec

from raftreg.core.config.common_rules import header_refusal
from raftreg.core.config.entries.common import HeaderModifiers

Pairs = tuple[tuple[str, str], ...]
_PIECE: Final = re.compile(r"(?:%[0-9A-Fa-f]{2})+|.", re.DOTALL)


class HeaderChanges(msgspec.Struct, frozen=True, kw_only=True):
    """Changes of headers, with names in lower case.

    Headers are removed first, then set, then added.

    Attributes:
        removed: Names of removed headers.
        put: Names and values that replace existing headers.
        added: Names and values that are added to existing headers.
    """

    removed: frozenset[str] = frozenset()
    put: Pairs = ()
    added: Pairs = ()

    def __bool__(self) -> bool:
        """Return whether there is any change."""
        return bool(self.removed or self.put or self.added)

    def then(self, later: HeaderChanges) -> HeaderChanges:
        """Return these changes followed by others, as one."""
        gone = later.removed | {name for name, _ in later.put}
        return HeaderChanges(
            removed=self.removed | later.removed,
            put=(*((name, text) for name, text in self.put if name not in gone), *later.put),
            added=(*((name, text) for name, text in self.added if name not in gone), *later.added),
        )

    def applied(self, headers: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
        """Return headers with these changes. The others keep their order and spelling."""
        gone = self.removed | {name for name, _ in self.put}
        kept = [(name, text) for name, text in headers if name.lower() not in gone]
        return [*kept, *self.put, *self.added]


NO_CHANGES: Final = HeaderChanges()


def header_changes(modifiers: HeaderModifiers | None) -> HeaderChanges:
    """Read the changes of a route or a split. Changes that would break a message are left out."""
    if not modifiers:
        return NO_CHANGES
    return HeaderChanges(
        removed=frozenset(
            name for name, _ in _sound(dict.fromkeys(modifiers.get("Remove", ()), ""))
        ),
        put=_sound(modifiers.get("Set", {})),
        added=_sound(modifiers.get("Add", {})),
    )


def _sound(headers: Mapping[str, str]) -> Pairs:
    """Return the valid headers with names in lower case."""
    return tuple(
        (name.lower(), text) for name, text in headers.items() if header_refusal(name, text) is None
    )


class Rewrite(msgspec.Struct, frozen=True):
    """Replaces the start of a path.

    Attributes:
        chars: Number of characters of the decoded path that are replaced.
        beginning: The new start.
        joins: Whether to drop a slash after the replaced part, as `beginning` ends with one. With
            `/v1` replaced by `/`, `/v1/count` becomes `/count`, not `//count`.
    """

    chars: int
    beginning: str
    joins: bool = False

    def applied(self, raw_path: str) -> str:
        """Return a path with the new start. The rest keeps its percent escapes.

        Args:
            raw_path: Path as it was sent, without the query.
        """
        rest = self._rest(raw_path)
        return self.beginning + (rest.removeprefix("/") if self.joins else rest)

    def _rest(self, raw_path: str) -> str:
        """Return the path without its first `chars` decoded characters.

        An escape such as `%C3%A9` counts as one character.
        """
        at, missing = 0, self.chars
        if "%" not in raw_path[: 3 * self.chars]:
            return raw_path[missing:]
        while missing > 0 and (piece := _PIECE.match(raw_path, at)):
            text = unquote(piece[0], errors="surrogateescape")
            at = piece.end()
            if len(text) > missing:
                rest = quote(text[missing:], safe="", errors="surrogateescape")
                return rest + raw_path[at:]
            missing -= len(text)
        return raw_path[at:]
