"""Reads the present JWT of a workload from a file or a command. No error shows the JWT."""

import re
import shlex
import sys
from collections.abc import Awaitable, Callable
from functools import cache
from pathlib import Path
from typing import Final

import click

from raftreg.config.text_files import read_all, read_text, text_in
from raftreg.errors import ConfigurationError
from raftreg_cli.supervise.invoke import OUTPUT_BYTES_MAX, invoke

#: Returns the present JWT. Raises `ConfigurationError` if there is none.
JwtSource = Callable[[], Awaitable[str]]
#: Time limit of a command. A token of one minute leaves time for a second attempt.
COMMAND_S: Final = 20.0
_FILE_BYTES_MAX: Final = 128 * 1024
_REASON_CHARS_MAX: Final = 300
_JWT: Final = re.compile(r"eyJ[\w.-]*")


def jwt_source(file: Path | None, command: str | None) -> JwtSource:
    """Return the source that the options name."""
    if (file is None) == (command is None):
        raise click.UsageError("name either a --bearer-token-file or a --bearer-token-command")
    return _of_command(command or "") if file is None else _in_file(file)


def _in_file(source: Path) -> JwtSource:
    """Return the reader of a file, or of stdin for "-". A pipe can be read only once."""

    def read() -> str:
        if str(source) == "-":
            text = text_in(read_all(sys.stdin.buffer, _FILE_BYTES_MAX, "stdin"), "stdin")
        else:
            text = read_text(source, _FILE_BYTES_MAX)
        if not text.strip():
            raise ConfigurationError(f"--bearer-token-file {source} is empty")
        return "".join(text.split())

    async def present() -> str:
        return reader()

    if _JWT.match(str(source)):  # the error for a missing file would print it
        raise click.UsageError("--bearer-token-file takes a file, not the JWT itself")
    reader = read if source.is_file() else cache(read)
    return present


def _of_command(line: str) -> JwtSource:
    """Return the runner of a command. Errors leave out its arguments, which may hold a secret."""
    try:
        words = shlex.split(line)
    except ValueError:
        words = []
    if not words or _JWT.match(words[0]) or not {"|", "&&", ";", ">"}.isdisjoint(words):
        raise click.UsageError(
            "--bearer-token-command takes a program and its arguments. For a shell, write: "
            "\"sh -c '...'\""
        )

    async def run() -> str:
        ended = await invoke(words, timeout_s=COMMAND_S, capture=True, is_result=True)
        jwt = ended.output.strip()
        if len(ended.output.encode()) >= OUTPUT_BYTES_MAX:
            fault = f"printed {OUTPUT_BYTES_MAX // 1024} KiB or more"
        elif ended.timed_out:
            fault = f"did not end within {COMMAND_S:g} s"
        elif ended.code:
            fault = f"exited with {ended.code}"
        elif not re.fullmatch(r"[\w=-]+(\.[\w=-]*){2}", jwt):
            fault = "printed more or other than a JWT" if jwt else "printed nothing"
        else:
            return jwt
        said = ended.errors.strip().rpartition("\n")[2]
        reason = _JWT.sub("(JWT)", said)[:_REASON_CHARS_MAX]
        raise ConfigurationError(f"--bearer-token-command {fault}{reason and ': '}{reason}")

    return run
