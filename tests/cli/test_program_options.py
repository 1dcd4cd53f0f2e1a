"""Options after the name of a program belong to that program."""

import click
import pytest

from raftreg_cli.main import cli

#: The words that each command needs before its program.
BEFORE = {
    "envoy": "",
    "lock": "jobs/a",
    "login": "--method ci",
    "proxy": "",
    "run": "--name web",
    "watch": "--type services",
}


def parsed(line):
    """Return the context of the command that a line names, without running it."""
    command, context, words = cli, click.Context(cli), line.split()
    while isinstance(command, click.Group):
        name, command, words = command.resolve_command(context, words)
        if isinstance(command, click.Group):
            context = click.Context(command, context, name)
    return command.make_context(name, words, context)


def program_of(context):
    (argument,) = (each for each in context.command.params if each.nargs == -1)
    return " ".join(context.params[argument.name])


def commands(group=cli, path=()):
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from commands(command, (*path, name))
        else:
            yield " ".join((*path, name)), command


def test_each_command_with_any_number_of_words_is_known():
    found = {name for name, each in commands() if any(p.nargs == -1 for p in each.params)}
    without_program = {"acl token delete", "config write", "edge add", "mesh forward", "mesh split"}
    assert found - without_program - {"grant create", "grant revoke"} == set(BEFORE)


@pytest.mark.parametrize("name", BEFORE)
@pytest.mark.parametrize("dashes", ["", "--"])
def test_no_option_of_a_command_is_taken_from_its_program(name, dashes):
    alone = parsed(f"{name} {BEFORE[name]} -- job")
    own = [word for each in alone.command.params for word in each.opts if word.startswith("-")]
    for option in (*own, "--help", "--unknown", "--"):
        context = parsed(f"{name} {BEFORE[name]} {dashes} job {option} 10")
        assert program_of(context) == f"job {option} 10"
        assert sum(context.params[key] != value for key, value in alone.params.items()) == 1


@pytest.mark.parametrize(
    ("line", "limit", "program"),
    [
        ("jobs/a nice -n 10 ./job", 1, "nice -n 10 ./job"),
        ("jobs/a head -n 2 f", 1, "head -n 2 f"),
        ("-n 3 jobs/a head -n 2 f", 3, "head -n 2 f"),
        ("jobs/a -n 3 head -n 2 f", 3, "head -n 2 f"),
        ("jobs/a -n3 --json --ttl=20s head -n 2 f", 3, "head -n 2 f"),
        ("jobs/a -n 3 --no-child-exit-code head -n 2 f", 3, "head -n 2 f"),
        ("jobs/a -n 3 -- head -n 2 f", 3, "head -n 2 f"),
        ("--name -- jobs/a head -n 2 f", 1, "head -n 2 f"),
        ("-- jobs/a head -n 2 f", 1, "head -n 2 f"),
        ("jobs/a git log -- f", 1, "git log -- f"),
    ],
)
def test_lock_has_its_own_options_before_and_after_its_key(line, limit, program):
    context = parsed(f"lock {line}")
    found = context.params["prefix"], context.params["limit"], program_of(context)
    assert found == ("jobs/a", limit, program)


@pytest.mark.parametrize("tail", ["--", "--tag a", "--tag a --", "a:1", "a:1 --"])
def test_an_option_whose_value_is_optional(tail):
    context = parsed(f"run --name web --port 1 --check-tcp {tail} python3 -m http.server -- a")
    assert program_of(context) == "python3 -m http.server -- a"
