"""Log output of the long-running processes: one line per event, on stderr."""

import functools
import logging
import sys
from collections.abc import Callable
from typing import Any, Literal

import click
import structlog
from structlog.typing import EventDict, Processor

from raftreg.http.access.redaction import HIDDEN, is_secret, traceback_text, without_secrets
from raftreg.runtime import stderr

_LEVELS = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}
#: Loggers whose info lines repeat what raftreg logs itself.
_QUIET = ("aiohttp.access", "asyncio", "pysyncobj")
_add_time = structlog.processors.TimeStamper(fmt="iso", utc=True, key="time")


def configure(log_format: Literal["text", "json"], log_level: str) -> None:
    """Configure structlog, and the standard library's loggers with the same format.

    Args:
        log_format: "text" is logfmt (key=value), "json" one object per line.
        log_level: Lowest level that is written: debug, info, warning or error.
    """
    shared: list[Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.stdlib.add_log_level,
        structlog.stdlib.add_logger_name,
        _add_time,
        structlog.processors.ExceptionRenderer(lambda info: traceback_text(info[1])),
        structlog.processors.UnicodeDecoder(),
        _hide_secrets,
    ]
    structlog.configure(
        processors=[
            structlog.stdlib.filter_by_level,
            structlog.stdlib.PositionalArgumentsFormatter(),
            *shared,
            structlog.stdlib.ProcessorFormatter.wrap_for_formatter,
        ],
        logger_factory=structlog.stdlib.LoggerFactory(),
        wrapper_class=structlog.stdlib.BoundLogger,
        cache_logger_on_first_use=True,
    )
    stderr.write_in_background(functools.partial(_gap_line, _renderer(log_format)))
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=shared,
            processors=[
                structlog.stdlib.ProcessorFormatter.remove_processors_meta,
                _renderer(log_format),
            ],
        )
    )
    logging.getLogger().handlers[:] = [handler]
    logging.getLogger("asyncio").addFilter(_without_arguments)
    use_level(log_level)


def with_log_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the log options of servers to a command without settings, and configure the log."""

    @_option("format", ["text", "json"], "text", "Format of log lines.")
    @_option("level", list(_LEVELS), "info", "Lowest level of log lines on stderr.")
    @functools.wraps(command)
    def run(log_format: Literal["text", "json"], log_level: str, **options: Any) -> None:
        configure(log_format, log_level)
        command(**options)

    return run


def _option(
    name: str, choices: list[str], default: str, text: str
) -> Callable[[Callable[..., None]], Callable[..., None]]:
    return click.option(
        f"--log-{name}",
        type=click.Choice(choices),
        default=default,
        show_default=True,
        envvar=f"RAFTREG_LOG_{name.upper()}",
        show_envvar=True,
        help=text,
    )


def use_level(log_level: str) -> None:
    """Change the lowest level that is written, after `configure`."""
    root = logging.getLogger()
    # The handler has the level too: clients of /v1/agent/monitor may lower that of the root logger.
    root.handlers[0].setLevel(_LEVELS[log_level])
    root.setLevel(_LEVELS[log_level])
    for name in _QUIET:
        logging.getLogger(name).setLevel(max(_LEVELS[log_level], logging.WARNING))


def _gap_line(render: Processor, count: int) -> str:
    """Return the line that stands for dropped ones. It is written at every level."""
    event = {"level": "warning", "event": "log_lines_dropped", "count": count}
    return str(render(None, "", _add_time(None, "", event)))


def _hide_secrets(logger: object, method: str, event: EventDict) -> EventDict:
    """Replace tokens and other secrets in the fields of a log line."""
    del logger, method
    return {name: HIDDEN if is_secret(name) else _shown(value) for name, value in event.items()}


def _shown(value: object) -> object:
    if isinstance(value, list | tuple):
        return [_shown(each) for each in value]
    return without_secrets(value) if isinstance(value, str) else value


def _without_arguments(record: logging.LogRecord) -> bool:
    """Cut a message of asyncio before the arguments, results and errors that it quotes."""
    record.msg, record.args = record.getMessage().partition("\n")[0].partition("(")[0], ()
    return True


def _renderer(log_format: Literal["text", "json"]) -> Processor:
    if log_format == "json":
        return structlog.processors.JSONRenderer()
    return structlog.processors.LogfmtRenderer(
        key_order=["time", "level", "event"], bool_as_flag=False
    )
