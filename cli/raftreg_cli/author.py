"""Options `--as` and `--message`: author and reason of a configuration change."""

import functools
import getpass
import socket
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

import click

from raftreg.schema.config.author import (
    AUTHOR_CHARS_MAX,
    AUTHOR_HEADER,
    MESSAGE_CHARS_MAX,
    MESSAGE_HEADER,
)


def with_author[F: Callable[..., Any]](command: F) -> F:
    """Add the options; the command gets them as `author_headers`, the headers for the server."""

    @click.option(
        "--as",
        "author",
        envvar="RAFTREG_AUTHOR",
        show_envvar=True,
        metavar="NAME",
        help="Name that the history records as a claim, beside the token.  [default: USER@HOST]",
    )
    @click.option("--message", "-m", default="", help="Reason recorded in the history.")
    @functools.wraps(command)
    def run(*args: Any, author: str | None, message: str, **options: Any) -> Any:
        headers = encode_author(this_user() if author is None else author, message)
        return command(*args, author_headers=headers, **options)

    return run  # type: ignore[return-value]  # the same function with two options more


def this_user() -> str:
    """Return USER@HOST for the present user; "unknown" stands for a user without a name."""
    try:
        user = getpass.getuser()
    except KeyError, OSError:  # an id without a name, as in containers
        user = "unknown"
    return f"{user}@{socket.gethostname()}"[:AUTHOR_CHARS_MAX]


def encode_author(author: str, message: str) -> dict[str, str]:
    """Return the headers that tell the server author and reason.

    Raises:
        click.UsageError: A text is too long.
    """
    for option, text, chars_max in (
        ("--as", author, AUTHOR_CHARS_MAX),
        ("--message", message, MESSAGE_CHARS_MAX),
    ):
        if len(text) > chars_max:
            raise click.UsageError(f"{option} takes at most {chars_max} characters")
    texts = {AUTHOR_HEADER: author, MESSAGE_HEADER: message}
    return {name: quote(text, errors="replace") for name, text in texts.items()}
