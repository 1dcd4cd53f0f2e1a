"""The file that permits one more bootstrap of access control, after all management tokens are lost.

A user who can write into the data directory of a server may become the administrator. Name and
format of the file are Consul's: the index of the last bootstrap. `raftreg acl reset` writes
`RESET_LAST` instead.
"""

from pathlib import Path
from typing import Final

import structlog

from raftreg.config.acl import RESET_FILE, RESET_LAST
from raftreg.decoding import file_text
from raftreg.errors import RaftregError

_BYTES_MAX: Final = 64

_log = structlog.get_logger(__name__)


class BootstrapReset:
    """Reads the file.

    Args:
        data_dir: Data directory of the server.
    """

    def __init__(self, data_dir: str) -> None:
        self._file = Path(data_dir) / RESET_FILE

    def take(self, last_index: int) -> int:
        """Return the index of the bootstrap that may be repeated; 0 without a file.

        A file with the index of the last bootstrap is deleted first, so it counts only once.

        Args:
            last_index: Index of the last bootstrap.

        Raises:
            RaftregError: The file can't be read or deleted.
        """
        try:
            with self._file.open("rb") as opened:
                text = file_text(opened.read(_BYTES_MAX)).strip()
            if text not in (RESET_LAST, str(last_index)):
                return 0
            self._file.unlink()
        except FileNotFoundError, ValueError:
            return 0
        except OSError as problem:
            _log.warning("bootstrap_reset_unusable", path=str(self._file), reason=problem.strerror)
            raise RaftregError(f"can't use the file {RESET_FILE}; see the server's log") from None
        return last_index
