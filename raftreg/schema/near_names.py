"""Finds the known name that a misspelt one stands for. Pure."""

from collections.abc import Iterable
from difflib import get_close_matches

_NAME_CHARS_MAX = 64


def near_name(name: str, known: Iterable[str], similarity_min: float = 0.78) -> str:
    """Return the known name that differs by one typing error, else a similar one, else ""."""
    word, words = _letters(name[:_NAME_CHARS_MAX]), {_letters(each): each for each in known}
    if word in words or len(word) < 2:
        return words.get(word, "")
    found = [each for each in words if _is_one_error(word, each)]
    found = found or get_close_matches(word, words, n=1, cutoff=similarity_min)
    return words[found[0]] if found else ""


def did_you_mean(name: str, known: Iterable[str]) -> str:
    """Return the end of an error that suggests a known name; "" if none is similar."""
    found = near_name(name, known, 0.6)
    return f'; did you mean "{found}"?' if found else ""


def _letters(name: str) -> str:
    return name.replace("_", "").replace("-", "").lower()


def _is_one_error(one: str, other: str) -> bool:
    """Return whether a letter is added, missing or wrong, or two are swapped."""
    while one[:1] == other[:1] != "":
        one, other = one[1:], other[1:]
    is_swap = one[:2] == other[1::-1] and one[2:] == other[2:]
    return is_swap or one[1:] in (other, other[1:]) or one == other[1:]
