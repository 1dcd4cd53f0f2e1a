"""The one way in which a command stops before it does harm.

A command that changes something declares `@harms(...)` or `@harmless`. When it finds that this run
would do a declared harm, it calls `confirm` before its first write.
"""

import signal
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any, Final

import click

from raftreg.errors import RaftregError
from raftreg_cli.output import printable

_DECLARED: Final = "__raftreg_harms__"
_ACCEPTED: Final = "raftreg.yes"


class NotConfirmed(RaftregError):
    """A command would do harm, and neither `--yes` nor a person has accepted that."""

    code = "not_confirmed"
    exit_code = 9


def harms[F: Callable[..., Any]](what: str) -> Callable[[F], F]:
    """Declare the harms of a command, and add `--yes`, which accepts them.

    Args:
        what: The harms, as the end of the sentence "Go on even if this ...".
    """
    option = click.option(
        "--yes",
        "-y",
        is_flag=True,
        expose_value=False,
        callback=lambda ctx, _, value: ctx.meta.update({_ACCEPTED: value}),
        help=f"Go on even if this {what}.",
    )

    def declare(command: F) -> F:
        setattr(command, _DECLARED, what)
        return option(command)

    return declare


def harmless[F: Callable[..., Any]](command: F) -> F:
    """Declare that a command changes only what its command line names."""
    setattr(command, _DECLARED, "")
    return command


def harms_of(command: click.Command) -> str | None:
    """Return the harms of a command: "" if it is harmless, None if it does not say."""
    return getattr(command.callback, _DECLARED, None)


def is_accepted() -> bool:
    """Return whether the running command has `--yes`."""
    return bool(click.get_current_context().meta[_ACCEPTED])


def confirm(harm: str) -> None:
    """Return if the user accepts a harm: by `--yes`, or else by an answer on the terminal.

    Args:
        harm: Sentences that say what this run would do, and to what.

    Raises:
        NotConfirmed: The answer was no, or there is no terminal.
    """
    if is_accepted():
        return
    meta = click.get_current_context().meta
    where = printable(f" in context {name}") if (name := meta.get("raftreg.context")) else ""
    if not (sys.stdin.isatty() and sys.stderr.isatty()):
        raise NotConfirmed(f"{harm}\nNothing was changed{where}. To go on, add --yes.")
    lines = "\n".join(map(printable, harm.splitlines()))
    with ExitStack() as stack:
        # asyncio's handler of Ctrl-C only cancels the task, which the question blocks.
        with suppress(ValueError):  # only the main thread has handlers
            former = signal.signal(signal.SIGINT, signal.default_int_handler)
            stack.callback(signal.signal, signal.SIGINT, former)
        if not click.confirm(f"{lines}\nGo on{where}?", err=True):
            raise NotConfirmed("nothing was changed")
