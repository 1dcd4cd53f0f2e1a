"""Options of `raftreg template`, from the command line or a TOML file."""

import re
import shlex
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import msgspec

from raftreg.config.text_files import read_text
from raftreg.durations import parse_duration
from raftreg.errors import ConfigurationError, InvalidRequest

TEMPLATES_MAX = 256
FILE_BYTES_MAX = 1 << 20
NEW_FILE_MODE = 0o644
COMMAND_TIMEOUT_S = 30.0
#: Placeholder in the arguments of a check for the path of the new text.
CANDIDATE = "{}"

#: Start of a block in the configuration of consul-template.
_HCL_BLOCK = re.compile(r"^\s*template\s*\{", re.MULTILINE)
_HCL_ADVICE = (
    ". It seems to be for consul-template: write each block as [[template]] of TOML, with source, "
    "destination, and command as a list of arguments"
)

Argv = tuple[str, ...]


class Wait(msgspec.Struct, frozen=True):
    """Wait time after a change before rendering.

    Attributes:
        min_s: Seconds without a change before a file is rendered.
        max_s: Seconds after the first change at which it is rendered in any case.
    """

    min_s: float = 0.1
    max_s: float = 1.0


class Spec(msgspec.Struct, frozen=True, kw_only=True):
    """A template, its target file and the commands around a change.

    Attributes:
        source: The template.
        destination: The target file.
        command: Command to run after a change of the file; () for none.
        check: Command to run before a change, in which `{}` is the path of the new text. The file
            changes only if the command succeeds; () for none.
        command_timeout_s: Time limit of either command, in seconds.
        mode: Mode of a new file; an existing one keeps its own.
    """

    source: Path
    destination: Path
    command: Argv = ()
    check: Argv = ()
    command_timeout_s: float = COMMAND_TIMEOUT_S
    mode: int = NEW_FILE_MODE


class Plan(msgspec.Struct, frozen=True):
    """All templates of a process."""

    specs: tuple[Spec, ...]
    wait: Wait


_Text = Annotated[str, msgspec.Meta(min_length=1)]


class _Table(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A `[[template]]` of the TOML file. The fields are those of `Spec`."""

    source: _Text
    destination: _Text
    command: tuple[_Text, ...] = ()
    check: tuple[_Text, ...] = ()
    command_timeout_s: Annotated[float, msgspec.Meta(gt=0, le=3600)] = COMMAND_TIMEOUT_S
    mode: Annotated[str, msgspec.Meta(pattern="^0?[0-7]{3}$")] = f"{NEW_FILE_MODE:o}"


class _File(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Content of the TOML file."""

    wait: str = ""
    template: Annotated[tuple[_Table, ...], msgspec.Meta(min_length=1, max_length=TEMPLATES_MAX)]


def from_options(templates: Sequence[str], check: str) -> tuple[Spec, ...]:
    """Parse `IN:OUT[:COMMAND]` texts, which share one check.

    Raises:
        ConfigurationError: A text is malformed.
    """
    return tuple(_from_option(text, check) for text in templates)


def _from_option(text: str, check: str) -> Spec:
    """Parse one `IN:OUT[:COMMAND]`."""
    source, _, rest = text.partition(":")
    destination, _, command = rest.partition(":")
    if not source or not destination:
        raise ConfigurationError(f"--template {text!r}: give IN:OUT or IN:OUT:COMMAND")
    return Spec(
        source=Path(source),
        destination=Path(destination),
        command=argv(command, "--template"),
        check=argv(check, "--check"),
    )


def argv(text: str, where: str) -> Argv:
    """Split a command into arguments as a shell does, without expansions.

    Raises:
        ConfigurationError: A quote is not closed.
    """
    try:
        return tuple(shlex.split(text))
    except ValueError as error:
        raise ConfigurationError(f"{where}: {text!r}: {error}") from error


def from_file(path: Path) -> tuple[tuple[Spec, ...], Wait | None]:
    """Read a TOML file, in which paths are relative to its folder.

    Returns:
        The templates, and the wait time; None when the file sets none.

    Raises:
        ConfigurationError: The file can't be read or is malformed; the text says where.
    """
    text = read_text(path, FILE_BYTES_MAX)
    try:
        found = msgspec.convert(tomllib.loads(text), _File)
    except (ValueError, msgspec.ValidationError) as error:
        advice = _HCL_ADVICE if _HCL_BLOCK.search(text) else ""
        raise ConfigurationError(f"{path}: {error}{advice}") from error
    folder = path.resolve().parent
    specs = tuple(
        Spec(
            source=folder / table.source,
            destination=folder / table.destination,
            command=table.command,
            check=table.check,
            command_timeout_s=table.command_timeout_s,
            mode=int(table.mode, 8),
        )
        for table in found.template
    )
    return specs, wait(found.wait, str(path)) if found.wait else None


def wait(text: str, where: str) -> Wait:
    """Parse `MIN[:MAX]`, two durations; MAX is four times MIN by default.

    Args:
        text: The text.
        where: Name of the option or file, for errors.

    Raises:
        ConfigurationError: The text is malformed, or MIN is above MAX.
    """
    first, _, second = text.partition(":")
    try:
        min_s = parse_duration(first)
        max_s = parse_duration(second) if second else 4 * min_s
    except InvalidRequest as error:
        raise ConfigurationError(f"{where}: {text!r}: write MIN:MAX, as in 100ms:1s") from error
    if not 0 <= min_s <= max_s:
        raise ConfigurationError(f"{where}: wait {text!r}: give MIN:MAX with MIN not above MAX")
    return Wait(min_s, max_s)


def checked(specs: Sequence[Spec]) -> tuple[Spec, ...]:
    """Return the templates after checking them together.

    Raises:
        ConfigurationError: There are none, too many, or two for one file; or one would overwrite
            itself.
    """
    if not specs:
        raise ConfigurationError("nothing to render: give --template IN:OUT[:COMMAND] or --config")
    if len(specs) > TEMPLATES_MAX:
        raise ConfigurationError(f"more than {TEMPLATES_MAX} templates")
    seen: set[Path] = set()
    for spec in specs:
        target = spec.destination.resolve()
        if target in seen:
            raise ConfigurationError(f"two templates write {spec.destination}")
        if target == spec.source.resolve():
            raise ConfigurationError(f"{spec.source} would overwrite itself")
        seen.add(target)
    return tuple(specs)
