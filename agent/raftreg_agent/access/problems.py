"""Problems of the tokens that this process holds or refuses."""

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

from raftreg.core.access.records import Mode, hash_secret
from raftreg.core.access.table import AclTable
from raftreg.http.access.authorizer import Authorizer
from raftreg.problems import Problem
from raftreg.problems.thresholds import Failures, expiry, notice_for
from raftreg_agent.access.decisions import how_to_set, new_lookup_token
from raftreg_agent.access.tokens import TokenKind
from raftreg_agent.local import LocalAgent

_SHOWN_MAX: Final = 5


def narrowed_tokens(authorizer: Authorizer) -> Iterator[Problem]:
    """Yield warnings of tokens whose requests keep being refused after their change or end."""
    yield from _expired_logins(authorizer)
    lasting = authorizer.denials.after_changes.lasting()
    for (accessor, index), cause in sorted(lasting.items())[:_SHOWN_MAX]:
        principal = authorizer.principals.of_accessor(accessor, authorizer.now_ms())
        if (principal.changed_index if principal else 0) == index:
            rules = f"`raftreg acl denials --rules {accessor}` prints the missing rules."
            owner = "Give its program a new token. `sudo raftreg history` names the old one."
            yield Problem(
                "requests_denied",
                f"Requests with the token {accessor[:8]} keep being refused: {cause}.",
                rules if principal else owner,
                warning=True,
                part=accessor,
                about=(f"token {accessor}",),
            )


def _expired_logins(authorizer: Authorizer) -> Iterator[Problem]:
    """Yield the auth methods whose expired tokens are still sent, or held for a registration."""
    uses = authorizer.denials.expired_logins
    for secret in authorizer.held_secrets() if authorizer.mode is Mode.ENFORCE else ():
        token = authorizer.principals.accepted.get(hash_secret(secret))
        if token and token.is_expired_login(authorizer.now_ms()):
            uses.note((token.origin.method, token.accessor), "registrations")
    methods = {method: use for (method, _), use in sorted(uses.lasting().items())}
    for method, use in islice(methods.items(), _SHOWN_MAX):
        yield Problem(
            "login_token_expired",
            f"Tokens of the auth method {method} have reached its MaxTokenTTL, and {use} still "
            "use them.",
            "Let their programs log in again. For programs that log in only once, remove "
            f"--max-token-ttl with `sudo raftreg acl auth-method update {method}`.",
            warning=True,
            part=method,
            about=(f"auth-method {method}",),
        )


class HeldTokens:
    """Finds tokens of a host that expire soon, and a default token that has ended.

    The end of each other token is reported by the part that uses it.
    """

    def __init__(self, local: LocalAgent, table: Callable[[], AclTable]) -> None:
        self._local = local
        self._table = table
        self._ended = Failures[TokenKind](local.now)

    def problems(self) -> Iterator[Problem]:
        """Yield the present problems. Call it regularly: a new token may be unknown at first."""
        mode, tokens = self._table().settings.mode, self._local.tokens
        if mode is Mode.OFF:
            return
        yield from islice(self._expiring(), _SHOWN_MAX)
        is_admitted = self._local.settings.server or self._is_valid(tokens.agent)
        has_ended = is_admitted and tokens.default and not self._is_valid(tokens.default)
        self._ended.note(TokenKind.DEFAULT, "does not exist, or has expired" if has_ended else "")
        for kind, cause in self._ended.lasting().items():
            yield Problem(
                "default_token_refused",
                f"The default token {cause}. Programs without a token of their own need it.",
                f"Create a token, for lookups with {new_lookup_token(tokens)}, and "
                f"{how_to_set(tokens, kind)}.",
                warning=mode is not Mode.ENFORCE,
                public=True,
            )

    def _is_valid(self, secret: str) -> bool:
        row = self._table().token_with(hash_secret(secret))
        return row is not None and not 0 < row.expires_ms <= self._local.wall() * 1000

    def _expiring(self) -> Iterator[Problem]:
        """Yield warnings, except for the tokens of logins, which their owners renew."""
        tokens, table = self._local.tokens, self._table()
        kinds = {
            tokens.definitions: TokenKind.FILES,
            tokens.dns: TokenKind.DNS,
            tokens.agent: TokenKind.AGENT,
            tokens.default: TokenKind.DEFAULT,
        }
        for secret in (*kinds, *sorted(self._local.host.row_tokens.held() - kinds.keys())):
            row, kind = table.token_with(hash_secret(secret)), kinds.get(secret)
            if row is None or not row.expires_ms or row.origin.method:
                continue
            notice_s = notice_for((row.expires_ms - row.created_ms) / 1000)
            end = expiry(row.expires_ms / 1000, self._local.wall(), notice_s)
            if end and end.is_ahead:
                step = how_to_set(tokens, kind) if kind else "register the service again with it"
                yield Problem(
                    "token_expiry",
                    f"The {kind.value if kind else 'service'} token {row.accessor} {end.text}.",
                    "Create a token with the rights that `sudo raftreg acl token read "
                    f"{row.accessor}` shows, and {step}.",
                    warning=True,
                    part=row.accessor,
                )
