"""Check whether service names can be used in DNS questions."""

import re
from typing import Final

LABEL_BYTES_MAX: Final = 63  #: RFC 1035, 2.3.4
_FIT: Final = re.compile(r"[A-Za-z0-9_-]+")


def label_fault(name: str) -> str:
    """Return why a name can't be a label of a DNS name; "" when it can."""
    if len(name.encode("utf-8", "surrogatepass")) > LABEL_BYTES_MAX:
        return f"a part of a DNS name has at most {LABEL_BYTES_MAX} bytes"
    if _FIT.fullmatch(name):
        return ""
    odd = next(char for char in name if not _FIT.fullmatch(char))
    return f"{odd!r} does not fit in a DNS name: use letters, digits and hyphens"
