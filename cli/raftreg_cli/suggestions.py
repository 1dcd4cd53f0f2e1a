"""Suggestions for command lines that can't be parsed. Pure.

Users of `consul`, `etcdctl` and `kubectl` often type the commands of those programs.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from difflib import get_close_matches
from typing import Final

import click

#: Typed words to the equivalent command of raftreg. The longest match wins.
SUGGESTIONS: Final[Mapping[str, str]] = {
    # consul
    "catalog": "services list",
    "catalog datacenters": "datacenter list",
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
    "peering": "datacenter",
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
    "audit": "history",
    "backup": "snapshot save",
    "dc": "datacenter",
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
    "undo": "kv undo",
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
    ("lookup", "--passing"): "`lookup` shows healthy instances alone, unless --all is given.",
    ("lookup", "--healthy"): "`lookup` shows healthy instances alone, unless --all is given.",
    ("get", "--keys"): "`raftreg kv list --keys PREFIX` lists the keys under a prefix.",
    ("get", "--recurse"): "`raftreg kv list PREFIX` shows the entries under a prefix.",
    ("put", "--acquire"): "`raftreg lock` holds a lock while a program runs.",
    ("put", "--cas"): "Use `raftreg kv cas KEY INDEX VALUE`.",
    ("put", "--modify-index"): "Use `raftreg kv cas KEY INDEX VALUE`.",
    ("join", "--wan"): "`raftreg datacenter invite` and `datacenter join` join two datacenters.",
    ("join", "--as"): "`raftreg datacenter join` joins another datacenter.",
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


def with_advice(error: click.UsageError, words: Sequence[str]) -> str:
    """Return click's error message with advice; "" when there is nothing to add.

    Args:
        error: The error.
        words: The whole command line.
    """
    if error.ctx is None:
        return ""
    if isinstance(error, click.NoSuchOption):
        return _on_option(error, error.ctx.command, words)
    advice = ""
    if isinstance(error, click.BadParameter) and error.param is not None:
        advice = _on_value(error.param, words)
    elif error.message.startswith("Got unexpected extra argument"):
        advice = _on_surplus(error.message.partition("(")[2].rstrip(")"), error.ctx)
    return advice and error.format_message() + advice


def _with_one_dash(words: Sequence[str]) -> list[str]:
    """Return the long options that have one dash, as `-http-addr` has for Consul."""
    names = (word.partition("=")[0] for word in words)
    return [name for name in names if re.fullmatch(r"-[a-z][a-z-]+", name)]


def _on_option(error: click.NoSuchOption, command: click.Command, words: Sequence[str]) -> str:
    """Return the message about an unknown option. click names one letter of `-recurse`."""
    own = words[: words.index("--")] if "--" in words else words
    known = {name for param in command.params for name in param.opts}
    unknown, message = error.option_name, error.format_message()
    suspects = _with_one_dash(own) if len(unknown) == 2 else []
    if typed := next((word for word in suspects if unknown[1] in word), ""):
        unknown, message = f"-{typed}", f"No such option {typed!r}."
    if unknown in known:
        return f"{message} Write {unknown}, with two dashes."
    if unknown[1:].isdecimal():
        return f"{message} Put `--` before a value that begins with a dash."
    if advice := _OPTIONS.get((command.name or "", unknown)):
        return f"No such option {typed or unknown!r}. {advice}"
    close = get_close_matches(unknown, known, n=1) if typed else ()
    return f"{message} Did you mean {close[0]}?" if close else message


def _on_value(param: click.Parameter, words: Sequence[str]) -> str:
    """Return advice on an invalid value; "" without advice."""
    for word in _with_one_dash(words):
        if f"-{word}" in param.opts:  # `-output=json` is read as `-o utput=json`
            return f" Write -{word}, with two dashes."
    if param.name == "file" and "--port" in words:
        return ". To register by options, write --name NAME"
    return ""


def _on_surplus(words: str, ctx: click.Context) -> str:
    """Return advice on words that the command does not expect; "" without advice."""
    if words in _LISTING:
        return f". `{ctx.command_path}` lists by itself."
    if ctx.command.name == "template":
        return ". Write --template IN:OUT."
    if any(ctx.params.get(name) is not None for name in ("at", "since", "until")):
        return ". Put quotes around a time with spaces."
    takes_value = any(param.name == "value" for param in ctx.command.params)
    return ". Put quotes around a value with spaces." if takes_value else ""
