"""Command-line options of the long-running processes, derived from their settings.

Each setting with a `raftreg.config.Flag` becomes an option. click reads no environment variable
here: `raftreg.config.load` combines flags, environment and settings file.
"""

import functools
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import (
    Annotated,
    Any,
    Concatenate,
    Literal,
    get_args,
    get_origin,
    get_type_hints,
)

import click
import msgspec

from raftreg import config
from raftreg.config import Flag
from raftreg.runtime import stderr
from raftreg_cli.durations import Duration
from raftreg_cli.output import printable


def settings_options[S: msgspec.Struct, **P](
    kind: type[S], *, reloads: bool = False
) -> Callable[[Callable[Concatenate[S, P], None]], Callable[..., None]]:
    """Add an option for each flag of a settings struct; the command gets the loaded settings.

    Args:
        kind: The settings struct.
        reloads: The command also gets the keyword argument `read_settings`. That function reads the
            files again, with the flags and variables of the start, and returns new settings. It
            prints no warnings, blocks, and raises `ConfigurationError`.
    """

    def decorate(command: Callable[Concatenate[S, P], None]) -> Callable[..., None]:
        options = dict(_options(kind))

        @functools.wraps(command)
        def run(config_file: Path | None, **given: Any) -> None:
            flags = {field: given.pop(field) for field in options}
            read = functools.partial(
                config.load, kind, flags=flags, env=dict(os.environ), file=config_file
            )
            settings = read(warn=_warn)
            if reloads:
                given["read_settings"] = read
            command(settings, **given)  # type: ignore[call-arg]  # click gives what P says

        result: Callable[..., None] = run
        for option in reversed(options.values()):
            result = option(result)
        return click.option(
            "--config",
            "config_file",
            type=click.Path(path_type=Path),
            envvar="RAFTREG_CONFIG",
            show_envvar=True,
            metavar="FILE",
            help="Settings file (TOML, HCL or JSON). Flags and environment variables override it.",
        )(result)

    return decorate


def _warn(text: str) -> None:
    """Print a warning about the settings. The log is not configured yet at this point."""
    stderr.write_in_background()
    click.echo(printable(f"Warning: {text}"), err=True)


def _options(kind: type[msgspec.Struct]) -> Iterator[tuple[str, Callable[..., Any]]]:
    """Yield name and option of each setting that has a flag."""
    defaults = {field.name: field.default for field in msgspec.structs.fields(kind)}
    for name, annotated in get_type_hints(kind, include_extras=True).items():
        hint, flag = config.split_flag(annotated)
        if flag is not None:
            yield name, _option(name, hint, flag, defaults[name])


def _option(field: str, hint: Any, flag: Flag, default: object) -> Callable[..., Any]:
    """Make the option for a setting. Its help names the default and the environment variable."""
    name = flag.name or "--" + field.replace("_", "-")
    if hint is bool:
        name = f"{name}/--no-{name[2:]}"
    empty = default in ("", False, None, (), msgspec.NODEFAULT)  # NODEFAULT: an empty table
    default_text = flag.default or ("" if empty else str(default))
    notes = [f"[default: {default_text}]"] if default_text else []
    notes.append(f"[env var: {config.env_name(field)}]")
    return click.option(
        *filter(None, (name, flag.alias)),
        field,
        hidden=flag.hidden,
        help="  ".join([flag.help, *notes]),
        metavar=flag.metavar or None,
        default=None,  # not given: `config.load` looks further
        **_value(hint),
    )


def _value(hint: Any) -> dict[str, Any]:
    """Return click's arguments for the values of a setting's type."""
    origin, arguments = get_origin(hint), get_args(hint)
    if type(None) in arguments:
        return _value(arguments[0])
    if origin is tuple:
        return {"multiple": True}
    if origin is dict:
        return {"multiple": True, "callback": _pairs}
    if origin is Literal:
        return {"type": click.Choice(arguments)}
    return {"type": _number(hint)} if origin is Annotated else {}


def _number(hint: Any) -> click.ParamType[Any] | None:
    """Return the type of a number with bounds; None for a text."""
    kind, bounds, *_ = get_args(hint)
    if config.is_duration(hint):
        return Duration(above_zero=True, bare=True)
    if kind is int:
        # 0 as a port means any free one, which only settings made in code can ask for.
        return click.IntRange(bounds.ge or 1, bounds.le)
    return click.FloatRange(bounds.ge, bounds.le) if kind is float else None


def _pairs(
    context: click.Context, option: click.Parameter, given: tuple[str, ...]
) -> dict[str, str] | None:
    """Convert repeated `NAME=VALUE` texts; None when the option is not given."""
    del context, option
    pairs = [text.partition("=") for text in given]
    if any(not (name and equals) for name, equals, _ in pairs):
        raise click.BadParameter("write NAME=VALUE")
    return {name: value for name, _, value in pairs} or None
