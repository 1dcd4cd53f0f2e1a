"""Checks of listeners and access control: which programs can use this host's API. Pure."""

from collections.abc import Iterator
from typing import Final

from raftreg.config import ServerSettings, is_loopback
from raftreg.config.exposure import default_token_is_local
from raftreg.problems import Problem
from raftreg.wording import counted
from raftreg_cli.doctor.diagnosis import Check, finding
from raftreg_cli.doctor.facts import Access, Facts, Listener, SettingsFile, Skip, known
from raftreg_cli.doctor.listed import listed


def _open_listeners(facts: Facts) -> list[Listener]:
    return [each for each in known(facts.process).http if each.is_open]


def _enforced(facts: Facts) -> Access:
    """Return the state of access control. Raises `Skip` unless it refuses what no rule allows."""
    access = known(facts.access)
    if access.mode != "enforce":
        raise Skip(f"access control is {'off' if access.mode == 'off' else 'in audit mode'}")
    if access.allows_by_default:
        raise Skip("the default policy is `allow`")
    return access


def _open_api(facts: Facts) -> Iterator[Problem]:
    """Look for a listener that other hosts can use without a token."""
    listeners = _open_listeners(facts)
    settings = facts.settings.settings if isinstance(facts.settings, SettingsFile) else None
    if settings is not None and settings.acl.open:
        raise Skip("`open = true` in the table [acl] accepts it")
    if settings is not None and settings.tls.verify_client:
        listeners = [each for each in listeners if each.scheme == "http"]
    if not listeners:
        return
    if known(facts.access).mode != "off":
        if known(_enforced(facts).anonymous_writes):
            raise Skip("the anonymous token may change data")
    else:
        yield finding(
            fact=f"{_list(listeners)} accepts requests from other hosts, and access control is "
            "off.",
            why="Every host that can connect may read and change everything, and gets the private "
            "key of any service.",
            remedy="Turn on access control: `enabled = true` in the table [acl] of the servers. Or "
            'let the API listen on this host only: client = "127.0.0.1".',
        )


def _open_default_token(facts: Facts) -> Iterator[Problem]:
    """Look for a default token that also counts for other hosts."""
    if not isinstance(facts.settings, SettingsFile) or facts.settings.settings is None:
        raise Skip("the settings are not known")
    acl, listeners = facts.settings.settings.acl, _open_listeners(facts)
    if (
        listeners
        and (acl.default_token_file or acl.tokens.default)
        and not (default_token_is_local(facts.settings.settings) or acl.open)
    ):
        yield finding(
            fact=f"{_list(listeners)} applies the default token to requests from other hosts.",
            why="Every host that can connect has its rights, such as reading the catalog.",
            remedy="Set acl.default_token_local = true, and restart the process.",
            warning=True,
        )


def _plain_http(facts: Facts) -> Iterator[Problem]:
    """Look for a listener that other hosts use without TLS."""
    listeners = _open_listeners(facts)
    if not listeners:
        raise Skip("the API listens on this host only")
    if plain := [each for each in listeners if each.scheme == "http"]:
        yield finding(
            fact=f"{_list(plain)} accepts requests from other hosts without TLS.",
            why="Hosts on the way can read tokens and private keys, and change requests.",
            remedy="Set https_port, and cert_file and key_file in the table [tls]; then turn off "
            "plain HTTP with http_port = -1.",
            warning=True,
        )


def _audit_mode(facts: Facts) -> Iterator[Problem]:
    """Look for access control that refuses nothing yet."""
    access = known(facts.access)
    if access.mode == "off":
        raise Skip("access control is off")
    if access.mode != "audit":
        return
    denials = access.denials
    if denials:
        yield finding(
            fact=f"Access control is in audit mode, and {counted(denials, 'request')} would have "
            "been refused.",
            why="Until it is enforced, every request is answered, with or without a token.",
            remedy="`raftreg acl denials` lists these requests, and with --rules the rules that "
            "would allow them. When the list stays empty, run `raftreg acl enforce`.",
        )
    else:
        yield finding(
            fact="Access control is in audit mode.",
            why="Until it is enforced, every request is answered, with or without a token.",
            remedy="If the list of `raftreg acl denials` stays empty, run `raftreg acl enforce`.",
        )


def _default_policy(facts: Facts) -> Iterator[Problem]:
    """Look for a default policy that allows everything."""
    access = known(facts.access)
    if access.mode == "off":
        raise Skip("access control is off")
    if access.allows_by_default:
        yield finding(
            fact="The default policy is `allow`.",
            why="Requests without a token may do everything that no rule forbids.",
            remedy="Give each program a token with the rules that it needs, then change the "
            "default policy to `deny`.",
        )


def _anonymous(facts: Facts) -> Iterator[Problem]:
    """Look for changes that need no token."""
    access = known(facts.access)
    if access.mode == "off":
        raise Skip("access control is off")
    writable = known(access.anonymous_writes)
    if writable and not access.allows_by_default:
        yield finding(
            fact=f"Requests without a token may change data ({', '.join(writable)}).",
            why="Any program that reaches the API can do so.",
            remedy="Remove `write` from the policies of the anonymous token: `raftreg acl token "
            "read 00000000-0000-0000-0000-000000000002` lists them.",
        )
    _enforced(facts)


def _raft_port(facts: Facts) -> Iterator[Problem]:
    """Look for a Raft port that authenticates no peer."""
    if not known(facts.process).is_server:
        raise Skip
    settings = known(facts.settings).settings
    if not isinstance(settings, ServerSettings):
        raise Skip("the settings can't be used")
    if settings.raft_is_protected:
        return
    if is_loopback(settings.bind):
        raise Skip("the Raft port has no key, and listens on this host only")
    yield finding(
        fact=f"The Raft port {settings.raft_port} on {settings.bind} accepts any peer.",
        why="Every host that can connect may become a member of the cluster, and then read and "
        "change everything.",
        remedy="Set encrypt_key_file, or ca_file, cert_file and key_file, on all servers.",
    )


def _list(listeners: list[Listener]) -> str:
    return " and ".join(map(str, listeners))


CHECKS: Final = (
    Check(
        "api-access", "Other hosts can't change anything without a token or certificate.", _open_api
    ),
    Check("api-tls", "Requests of other hosts are encrypted.", _plain_http),
    Check("api-default", "Other hosts do not get the default token.", _open_default_token),
    Check("acl-enforced", "Access control is enforced.", _audit_mode),
    Check("acl-default", "The default policy is `deny`.", _default_policy),
    Check("acl-anonymous", "Requests without a token change nothing.", _anonymous),
    Check(
        "login-tokens",
        "The tokens of logins are well below their limits.",
        listed("login_tokens_limit", "subject_tokens_limit", warning=True),
    ),
    Check(
        "raft-access", "Only servers with the cluster's key or certificate can join.", _raft_port
    ),
)
