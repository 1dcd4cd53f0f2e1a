"""Suggestions for command lines that can't be parsed. Pure.

Users of `consul`, `etcdctl` and `kubectl` often type the commands of those programs.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from difflib import get_close_matches
from typing import Final

import click

#: Typed words to the equivalent command of raftreg. The longest match wins.
SUGGESTIONS: Final[Mapping[str, str]] = {
    # consul
    "catalog": "services list",
    "catalog datacenters": "members",
    "catalog nodes": "nodes",
    "catalog services": "services list",
    "connect": "mesh",
    "connect envoy": "envoy",
    "connect proxy": "proxy",
    "exec": "watch",
    "force-leave": "forget",
    "info": "status",
    "operator raft list-peers": "operator raft peers",
    "operator raft remove-peer": "operator raft remove",
    "operator usage": "status",
    "validate": "doctor",
    # etcdctl
    "elect": "lock",
    "endpoint": "status",
    "lease": "session",
    "lease grant": "session create",
    "lease keep-alive": "session renew",
    "lease list": "session list",
    "lease revoke": "session destroy",
    "member": "operator raft peers",
    "member add": "operator raft add",
    "member list": "operator raft peers",
    "member remove": "operator raft remove",
    "move-leader": "operator raft transfer-leader",
    "snapshot status": "snapshot inspect",
    # kubectl
    "apply": "config write",
    "describe": "services show",
    "get endpoints": "lookup",
    "get nodes": "nodes",
    "get pods": "services list",
    "get services": "services list",
    "get svc": "services list",
    "top": "mesh top",
    # plain words
    "backup": "snapshot save",
    "delete": "kv delete",
    "deregister": "services deregister",
    "discover": "lookup",
    "find": "lookup",
    "get": "kv get",
    "help": "--help",
    "key": "kv",
    "keys": "kv list",
    "leader": "status",
    "list": "services list",
    "ls": "services list",
    "peers": "operator raft peers",
    "ps": "status",
    "put": "kv put",
    "register": "services register",
    "resolve": "lookup",
    "restore": "snapshot restore",
    "set": "kv put",
    "start": "dev",
    "svc": "services",
    "unlock": "session destroy",
}
#: Typed verb to verbs that a group of commands may have.
_VERBS: Final[Mapping[str, tuple[str, ...]]] = {
    "add": ("register", "create", "put", "write"),
    "create": ("register", "write"),
    "del": ("delete", "deregister", "destroy", "remove"),
    "describe": ("show", "info", "read"),
    "get": ("show", "info", "read"),
    "load": ("restore", "import"),
    "ls": ("list", "peers"),
    "remove": ("delete", "deregister", "destroy"),
    "rm": ("delete", "deregister", "destroy", "remove"),
    "set": ("put", "write"),
    "verify": ("inspect",),
}
#: Command and unknown option to a sentence for the error.
_OPTIONS: Final[Mapping[tuple[str, str], str]] = {
    ("lookup", "--passing"): " `lookup` shows healthy instances alone, unless --all is given.",
    ("lookup", "--healthy"): " `lookup` shows healthy instances alone, unless --all is given.",
    ("members", "--wan"): " There is one datacenter.",
}
#: Options that all commands have, but `raftreg` itself has not.
COMMAND_OPTIONS: Final = frozenset(
    {"--http-addr", "--json", "--output", "--timeout", "--token", "--token-file", "-o"}
)
_LISTING: Final = frozenset({"list", "ls", "show", "get"})


def command_for(group: Sequence[str], typed: Sequence[str], known: Collection[str]) -> str:
    """Suggest a command.

    Args:
        group: Names of the groups above, without the program's own: `("operator", "raft")`.
        typed: The unknown name, and the words after it.
        known: Names of the commands in this group.

    Returns:
        The words to write after `raftreg`; "" when nothing is similar.
    """
    words = [word for word in typed if not word.startswith("-")]
    if not words:
        return ""
    for length in range(min(len(words), 3), 0, -1):
        if found := SUGGESTIONS.get(" ".join([*group, *words[:length]])):
            return found
    name = words[0].lower()
    here = next((verb for verb in _VERBS.get(name, ()) if verb in known), "")
    close = here or next(iter(get_close_matches(name, known, n=1)), "")
    return " ".join([*group, close]) if close else ""


def option_for(unknown: str, words: Sequence[str], known: Collection[str]) -> str:
    """Suggest an option that was written with one dash, as `-http-addr` is for Consul.

    Args:
        unknown: The option that click reported: one letter of the word.
        words: The whole command line.
        known: The options of the command.

    Returns:
        The option to write; "" when no word of the command line matches one.
    """
    letter = unknown.lstrip("-")
    for word in words:
        name = f"-{word.partition('=')[0]}"
        if len(name) > 3 and word[0] == "-" != word[1] and letter in name and name in known:
            return name
    return ""


def advice_on(error: click.UsageError, words: Sequence[str]) -> str:
    """Return a sentence to append to click's error message; "" when there is no advice.

    Args:
        error: The error.
        words: The whole command line.
    """
    if error.ctx is None:
        return ""
    if isinstance(error, click.NoSuchOption):
        return _on_option(error.option_name, error.ctx.command, words)
    if isinstance(error, click.BadParameter) and error.param is not None:
        return _on_value(error.param, words)
    if error.message.startswith("Got unexpected extra argument"):
        return _on_surplus(error.message.partition("(")[2].rstrip(")"), error.ctx)
    return ""


def _on_option(unknown: str, command: click.Command, words: Sequence[str]) -> str:
    """Return advice on an unknown option; "" without advice."""
    own = words[: words.index("--")] if "--" in words else words
    known = {name for param in command.params for name in param.opts}
    if meant := option_for(unknown, own, known):
        return f" Write {meant}, with two dashes."
    if unknown[1:].isdecimal():
        return " Put `--` before a value that begins with a dash."
    if _runs_a_program(command) and own == words:
        return " Put `--` before the program: its options are its own then."
    return _OPTIONS.get((command.name or "", unknown), "")


def _on_value(param: click.Parameter, words: Sequence[str]) -> str:
    """Return advice on an invalid value; "" without advice."""
    if meant := option_for("", words, param.opts):
        return f" Write {meant}, with two dashes."  # `-output=json` is read as `-o utput=json`
    if param.name == "file" and "--port" in words:
        return ". To register by options, write --name NAME"
    return ""


def _on_surplus(words: str, ctx: click.Context) -> str:
    """Return advice on words that the command does not expect; "" without advice."""
    if words in _LISTING:
        return f". `{ctx.command_path}` lists by itself."
    takes_value = any(param.name == "value" for param in ctx.command.params)
    return ". Put quotes around a value with spaces." if takes_value else ""


def _runs_a_program(command: click.Command) -> bool:
    """Return whether a command takes a program with its arguments."""
    return any(param.nargs == -1 and param.type is click.UNPROCESSED for param in command.params)
