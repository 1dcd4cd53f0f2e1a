"""Groups of commands that import a command on first use, so that `raftreg` starts quickly."""

import importlib
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final

import click

from raftreg_cli.suggestions import command_for

_NONE: Final[Mapping[str, str]] = MappingProxyType({})
_SENTENCE_CHARS_MAX: Final = 200


class LazyGroup(click.Group):
    """Group of commands in other modules, with suggestions for unknown names.

    Args:
        found_at: Names of commands with "module:attribute".
    """

    group_class = type  #: groups in this group are of the same class

    def __init__(self, *args: Any, found_at: Mapping[str, str] = _NONE, **options: Any) -> None:
        super().__init__(*args, **options)
        self._found_at = found_at

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names of all commands, sorted."""
        return sorted({*super().list_commands(ctx), *self._found_at})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import a command and return it; None when there is no such command."""
        if cmd_name not in self._found_at:
            return super().get_command(ctx, cmd_name)
        module, attribute = self._found_at[cmd_name].split(":")
        command: click.Command = getattr(importlib.import_module(module), attribute)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command that the next word names. Return its name, itself and its words.

        Raises:
            click.UsageError: There is no such command; the text suggests a similar one.
        """
        name = args[0]
        if name.startswith("-") or ctx.resilient_parsing or self.get_command(ctx, name):
            found, command, words = super().resolve_command(ctx, args)
            return found, command, _with_program_apart(command, words) if command else words
        meant = self._meant(ctx, args)
        advice = f" Did you mean `raftreg {meant}`?" if meant else ""
        raise click.UsageError(f"No such command {name!r}.{advice}", ctx)

    def _meant(self, ctx: click.Context, args: Sequence[str]) -> str:
        """Return the most similar command, with its subcommand if that was typed; "" for none."""
        group = ctx.command_path.split()[1:]
        found = command_for(group, args, self.list_commands(ctx))
        words = found.split()
        if not words or words[:-1] != group or len(args) < 2:
            return found
        target = self.get_command(ctx, words[-1])
        further = isinstance(target, click.Group) and target.get_command(ctx, args[1])
        return f"{found} {args[1]}" if further else found

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list of commands with whole first sentences, which click would cut off."""
        names = self.list_commands(ctx)
        found = [(name, self.get_command(ctx, name)) for name in names]
        with formatter.section("Commands"):
            formatter.write_dl(
                [
                    (name, command.get_short_help_str(_SENTENCE_CHARS_MAX))
                    for name, command in found
                    if command is not None and not command.hidden
                ]
            )


class CreatingGroup(LazyGroup):
    """Group that runs its command `default` in its own place, unless a word names a command."""

    default = "create"

    def make_context(
        self,
        info_name: str | None,
        args: list[str],
        parent: click.Context | None = None,
        **extra: Any,
    ) -> click.Context:
        """See `click.Command.make_context`."""
        create = self.commands[self.default]
        if not args:
            is_own = bool(extra.get("resilient_parsing"))  # a shell completes the next word
        elif any(isinstance(param, click.Argument) for param in create.params):
            is_own = args[0] in self.commands
        else:
            is_own = not args[0].startswith("-")
        make = super().make_context if is_own else create.make_context
        return make(info_name, args, parent, **extra)


class ListingGroup(CreatingGroup):
    """Group that runs its command `list`, unless a word names a command."""

    default = "list"


def _with_program_apart(command: click.Command, words: list[str]) -> list[str]:
    """Put `--` before the program that a command runs, so that the program keeps its options.

    A program is a last argument of the type `click.UNPROCESSED`. click's own setting for this,
    `allow_interspersed_args`, would end the options at the first argument, such as a lock's key.
    """
    arguments = [each for each in command.params if isinstance(each, click.Argument)]
    if not arguments or arguments[-1].type is not click.UNPROCESSED:
        return words
    options = click.Command(None, params=[each for each in command.params if each not in arguments])
    context = click.Context(options, resilient_parsing=True, allow_interspersed_args=False)
    parse, at = options.make_parser(context).parse_args, -1
    for _ in arguments:  # the parser stops at each one; after an error it returns no words
        start, at = at + 1, len(words) - len(parse(words[at + 1 :])[1])
        has_dashes = parse([*words[start:at], "--"])[1]  # a further `--` is then a word
        if at == len(words) or has_dashes:
            return words
    return [*words[:at], "--", *words[at:]]
