"""Remedies that fit the host and the user that print them, on a cluster from `raftreg init`."""

import re
import shlex
from pathlib import Path
from typing import Final

from raftreg.client.access.client_file import ClientFile, user_name
from raftreg.client.access.tokens import is_half_rotated
from raftreg.model import SERVER_SERVICE

#: Part of each refusal that names a permission.
LACKS: Final = "lacks permission"
#: Start of the refusal of an unknown token.
UNKNOWN_TOKEN: Final = "ACL not found"
_PERMISSION: Final = re.compile(rf"""{LACKS} '(\w+):(\w+)'(?: on "(.*?)")?""")
_SERVICE: Final = re.compile(r"(\w[\w.-]*?)(?:-sidecar-proxy)?$", re.ASCII)
_KEY: Final = re.compile(r"(?:^|[ '])app/(\w[\w.-]*)(?:[/ ']|$)", re.ASCII)
#: Commands in a text that need root: on this host, or else on a server.
_PRIVILEGED: Final = re.compile(
    r"(?<!after )`raftreg (?:(leave|join|reload|maint(?![^`]*--node)|operator recover|acl reset)"
    r"|acl|chaos on|datacenter (?:invite|join|remove)|forget|invite|operator raft remove|snapshot"
    r"|maint|mesh rotate-root)\b[^`]*`"
    r"( on (?:a|another) server)?"
)
_HOST_LOST: Final = "This host has lost its token: run `sudo raftreg join` with a new invitation."
_SERVER_LOST: Final = "See docs/reference/joined-hosts.md#a-server-that-has-lost-its-token."


def token_remedy(
    refusal: str, file: ClientFile | None, words: str = "", *, is_local: bool = False
) -> str:
    """Return how this user gets the right that a refusal names; "" if that is not known.

    Args:
        refusal: Text of the error.
        file: See `Target.file`.
        words: The command line, or a session's name. It names the key that needs the session.
        is_local: The request is about this host.
    """
    found = _PERMISSION.search(refusal)
    is_unknown = refusal.startswith(UNKNOWN_TOKEN) and "auth method" not in refusal
    if file is None or not (found or is_unknown):
        return ""
    if is_unknown and is_half_rotated(Path(file.present_token_file())):
        return "A rotation of this token was interrupted: run `raftreg token rotate` again."
    if not file.is_of_host:
        return _for_person(found, Path(file.token_file).parent)
    grant = f"`sudo raftreg grant {{}} --user {shlex.quote(user_name())}`".format
    if found is None and file.grant_file():
        return f"The grant of this user has ended: run {grant('SERVICE')} again."
    if found is None:
        return _SERVER_LOST if file.is_of_server else _HOST_LOST
    sudo = "with sudo" if file.is_of_server or is_local else "with sudo on a server"
    if file.present_token_file() == file.token_file:
        return "The invitation of this host does not allow that" + (
            "." if is_local else f": run it {sudo}."
        )
    resource, name = found[1], found[3] or ""
    named = {
        "service": _SERVICE.match(name),
        "key": _KEY.match(name),
        "session": _KEY.search(words),
    }
    if service := named.get(resource):
        return f"To allow it, run {grant(service[1])}."
    other = f", or use keys below app/SERVICE/ after {grant('SERVICE')}"
    return f"Run it {sudo}{other if resource in {'key', 'session'} else ''}."


def _for_person(permission: re.Match[str] | None, directory: Path) -> str:
    """Return how a person gets a permission, or a new token for None."""
    wanted = "For a new token, get an invitation"
    if permission:
        right = _least_right(permission[1], permission[2], permission[3] or "")
        wanted = f"For that, ask an administrator for an invitation that also has {right}"
    leave = f"`raftreg leave --dir {shlex.quote(str(directory))}`"  # whatever context is selected
    return f"{wanted}, and run {leave} and `raftreg join` here."


def _least_right(resource: str, level: str, name: str) -> str:
    """Return the narrowest option of `raftreg invite` that gives a permission."""
    service = _KEY.match(name) if resource == "key" and name.count("/") > 1 else None
    if resource in {"service", "intention"} and level == "write":
        service = _SERVICE.match(name)
    if service and service[1] != SERVER_SERVICE:
        return f"`--owner-of {service[1]}`"
    if resource == "acl":
        return "`--auditor`" if level == "read" else "`--admin`"
    return f"a `--role` with {resource}:{level}"


def with_sudo(text: str, file: ClientFile | None) -> str:
    """Add sudo, and the host, to each command in a text that needs them on a joined host."""
    if file is None or not file.is_of_host:
        return text
    sudo = "sudo " if file.token_file.startswith("/etc/") else ""  # not for a host in `--dir`

    def completed(found: re.Match[str]) -> str:
        where = "" if found[1] or found[2] or file.is_of_server else " on a server"
        return f"`{sudo}{found[0][1:]}{where}"

    return _PRIVILEGED.sub(completed, text)
