"""Headers that name the author of a configuration change, and the reason.

Both values are percent-encoded UTF-8. The history records them as claims, beside the token.
"""

from typing import Final

AUTHOR_HEADER: Final = "X-Raftreg-Author"
MESSAGE_HEADER: Final = "X-Raftreg-Message"
AUTHOR_CHARS_MAX: Final = 128
MESSAGE_CHARS_MAX: Final = 512
#: With an index, the author of a write that undoes the change of keys at that index.
UNDO_AUTHOR: Final = "undo of "
