"""Loggers for code that also runs inside other programs."""

import logging
import sys
from functools import cached_property
from typing import Any


class _Logger:
    """Imports structlog, which takes as long as the whole client, for the first line that shows."""

    def __init__(self, name: str) -> None:
        self._logger = logging.getLogger(name)

    @cached_property
    def _structured(self) -> Any:
        import structlog  # noqa: PLC0415

        return structlog.wrap_logger(self._logger, wrapper_class=structlog.stdlib.BoundLogger)

    def __getattr__(self, method: str) -> Any:
        level = {"debug": logging.DEBUG, "info": logging.INFO}.get(method, logging.CRITICAL)
        if "structlog" not in sys.modules and not self._logger.isEnabledFor(level):
            return lambda *_event, **_fields: None
        return getattr(self._structured, method)


def get_logger(name: str) -> Any:
    """Return a structlog logger that writes through the standard library's `logging`.

    In raftreg's own processes structlog is configured and formats the events. In other programs
    structlog's default would print to stdout; this way their `logging` decides what is shown.
    """
    return _Logger(name)
