"""Offset of this host's clock, as its certificate shows it. Pure."""

from typing import Final

import msgspec

from raftreg.wording import counted

#: Certificates are valid from this time before their signing, for hosts whose clock is behind.
BACKDATED_S: Final = 60.0
#: Smaller differences are not reported.
OFF_S: Final = 60.0
_UNITS: Final = ((86_400.0, "day"), (3600.0, "hour"), (60.0, "minute"), (1.0, "second"))


class Validity(msgspec.Struct, frozen=True):
    """Validity of this host's certificate, in seconds since the Unix epoch.

    Attributes:
        starts_s, ends_s: Limits, by the clock of the server that signed it.
        ahead_s: Seconds by which this host's clock was ahead of that one at the signing; None:
            unknown.
    """

    starts_s: float
    ends_s: float
    ahead_s: float | None = None

    def offset_s(self, now_s: float) -> float:
        """Return the seconds by which this host's clock is ahead of the registry's.

        Args:
            now_s: Time of this host's clock.

        Returns:
            Negative if it is behind; 0 if the certificate shows no difference.
        """
        if self.ahead_s is not None:
            return self.ahead_s if abs(self.ahead_s) >= OFF_S else 0.0
        # It is renewed long before its end. So it is only invalid now if the clock is wrong.
        if self.starts_s <= now_s < self.ends_s:
            return 0.0
        return now_s - self.starts_s - BACKDATED_S


def offset_text(ahead_s: float) -> str:
    """Format an offset: "10 days ahead of the registry's"."""
    return f"{span_text(abs(ahead_s))} {'ahead of' if ahead_s > 0 else 'behind'} the registry's"


def span_text(seconds: float) -> str:
    """Format a time in its largest unit, rounded: "10 days"."""
    size_s, unit = next((each for each in _UNITS if seconds >= 0.95 * each[0]), _UNITS[-1])
    return counted(round(seconds / size_s), unit)
