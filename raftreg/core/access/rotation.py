"""Rules for the rotation of a token: only its secret changes, so its sessions and grants stay."""

from msgspec.structs import replace

from raftreg.core.access import writes
from raftreg.core.access.commands import AclTokenRotate
from raftreg.core.access.host_tokens import accessors_of, host_of, server_of
from raftreg.core.access.records import ANONYMOUS_ID, HASHED, AclToken, FormerSecret
from raftreg.core.changes import Cause, Changes
from raftreg.core.commands import QuerySet
from raftreg.core.prepared_queries import operations as queries
from raftreg.core.results import Refused
from raftreg.core.state import State


def rotate(state: State, command: AclTokenRotate, changes: Changes) -> bool | Refused:
    """Give a token its new secret, and the look-up token of a host with it."""
    table = state.acl
    if (token := table.tokens.get(command.accessor)) is None:
        return writes.missing("token", command.accessor)
    if token.accessor == ANONYMOUS_ID or token.origin.method:
        return writes.invalid("the anonymous token and the tokens of logins can't be rotated")
    if token.secret_hash not in (command.present_hash, command.secret_hash):
        return Refused("conflict", "the secret of this token has just changed: try again", 409)
    rows = [(token, command.secret_hash)]
    node = host_of(token) or server_of(token)
    if node and command.lookup_hash and (lookup := table.tokens.get(accessors_of(node)[1])):
        rows.append((lookup, command.lookup_hash))
    if command.secret_hash == command.lookup_hash or any(
        table.token_with(new) or table.token_formerly_with(new)
        for row, new in rows
        if new != row.secret_hash
    ):
        return writes.invalid("Invalid Token: SecretID is already in use")
    for row, new in rows:
        if new != row.secret_hash:
            _replace_secret(state, row, new, command.until_ms, changes)
        else:
            _shorten_grace(state, row, command.until_ms, changes)
    return True


def _replace_secret(
    state: State, token: AclToken, secret_hash: bytes, until_ms: int, changes: Changes
) -> None:
    """Replace the hash in a token, and in the prepared queries that run with it."""
    former, stored = _former(token.secret_hash, until_ms), HASHED + token.secret_hash.hex()
    with changes.because(Cause("its secret was rotated")):
        writes.put_token(state, replace(token, secret_hash=secret_hash, former=former), changes)
    with changes.because(Cause("the secret of its token was rotated")):
        for query in [row for row in state.queries.rows.values() if row.token == stored]:
            new = replace(query, token=HASHED + secret_hash.hex())
            queries.write(state, QuerySet(query=new, update=True), changes)


def _shorten_grace(state: State, token: AclToken, until_ms: int, changes: Changes) -> None:
    if token.former and until_ms < token.former.until_ms:
        former = _former(token.former.secret_hash, until_ms)
        with changes.because(Cause(f"its former secret {'ends sooner' if former else 'ended'}")):
            writes.put_token(state, replace(token, former=former), changes)


def _former(secret_hash: bytes, until_ms: int) -> FormerSecret | None:
    return FormerSecret(secret_hash, until_ms) if until_ms else None
