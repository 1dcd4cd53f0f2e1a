"""Checks of the values of options, for mistakes that would change what a command does."""

import click


def not_blank(text: str) -> str:
    """Check a value that selects or restricts: without it, the command would do something else."""
    if not text.strip():
        raise click.BadParameter("it is empty, as if a variable were not set")
    return text


def once(ctx: click.Context, param: click.Parameter, values: tuple[str, ...]) -> str | None:
    """Return the value of an option with `multiple`, and refuse a second one."""
    if len(set(values)) > 1:
        raise click.BadParameter("it is given twice, and only one can count", ctx, param)
    return values[0] if values else None
