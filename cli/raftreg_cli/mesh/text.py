"""Text forms of numbers, and bars made of characters. Pure."""

from collections.abc import Iterable

_EIGHTHS = " ▏▎▍▌▋▊▉"
_LEVELS = " ▁▂▃▄▅▆▇█"


def duration(milliseconds: float) -> str:
    """Format a duration with two or three digits and its unit."""
    if milliseconds >= 600_000:
        return f"{milliseconds / 60_000:.0f} min"
    if milliseconds >= 100_000:
        return f"{milliseconds / 1000:.0f} s"
    if milliseconds >= 1000:
        return f"{milliseconds / 1000:.3g} s"
    return f"{milliseconds:.3g} ms" if milliseconds < 100 else f"{milliseconds:.0f} ms"


def percent(share: float) -> str:
    """Format a share from 0 to 1 as a percentage; only exact values give "0 %" and "100 %"."""
    if 0 < share < 0.001:
        return "<0.1 %"
    if 0.999 < share < 1:
        return ">99.9 %"
    text = f"{share * 100:.1f}".removesuffix(".0")
    return f"{text} %"


def rate(per_second: float) -> str:
    """Format a rate per second."""
    return f"{per_second:,.0f}" if per_second >= 100 else f"{per_second:.3g}"


def short_target(target: str) -> str:
    """Return the name of a target without partition, namespace and datacenter: `v2.api`."""
    return target.rpartition(".default.default.")[0] or target


def bar(share: float, width: int) -> str:
    """Return a bar that fills a share of `width` characters."""
    eighths = round(min(max(share, 0.0), 1.0) * width * 8)
    full, part = divmod(eighths, 8)
    return "█" * full + (_EIGHTHS[part] if part else "")


def heights(shares: Iterable[float]) -> str:
    """Return a column chart of shares from 0 to 1; every share above 0 is visible."""
    return "".join(
        _LEVELS[0 if share <= 0 else max(1, round(min(share, 1) * 8))] for share in shares
    )
