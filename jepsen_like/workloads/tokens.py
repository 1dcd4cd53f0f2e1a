"""Tokens and their policies are created, changed and deleted while all servers are asked with them.

The operations are described in `jepsen_like.checkers.tokens`. A worker has at most one token, which
no other worker changes. It never changes a token again after an operation of unknown outcome, so
that such an operation can't explain a later answer. All workers use the tokens of all workers,
deleted ones too.

A token may write one key. It loses and regains that right by the rules of its policy, or by its
link to the policy.
"""

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

import msgspec

from jepsen_like.checkers.tokens import ALLOWED, DENIED, check_tokens
from jepsen_like.checkers.verdict import Checker
from jepsen_like.client import TOKEN_HEADER, Client, NoResponse, NotSent, Response
from jepsen_like.history import Type
from jepsen_like.workloads.base import Completion, Context, Invocation
from jepsen_like.workloads.steps import Ended, Stepwise, decoded, refusal, write
from raftreg.runtime.clock import new_id

PREFIX: Final = "jepsen/tokens/"
NEWEST_MAX: Final = 12  #: number of tokens that the workers use
_USE_SHARE: Final = 0.7
_DELETE_SHARE: Final = 0.4
#: Requests that show how a server decides: method and query.
_USES: Final[dict[str, tuple[str, dict[str, str]]]] = {
    "default": ("GET", {}),
    "consistent": ("GET", {"consistent": ""}),
    "write": ("PUT", {}),
}


class Token(msgspec.Struct):
    """A token with a policy of its own.

    Attributes:
        name: Its name in the history; also that of the policy and of the key.
        accessor, secret: Its ids.
        policy: Id of the policy; "" before the policy exists.
        by_link: Change the token's link to the policy, not the rules of the policy.
    """

    name: str
    accessor: str
    secret: str
    by_link: bool
    policy: str = ""

    def rules(self, state: str) -> str:
        """Return the rules of the policy."""
        level = "write" if state == ALLOWED else "deny"
        return f'key "{PREFIX}{self.name}" {{ policy = "{level}" }}'

    def body(self, state: str) -> dict[str, Any]:
        """Return the token as JSON, with or without the link to its policy."""
        links = [{"Name": self.name}] if state == ALLOWED else []
        return {"AccessorID": self.accessor, "SecretID": self.secret, "Policies": links}


class Tokens(Stepwise):
    """Tokens and policies change, and every server must decide by the present ones."""

    name = "tokens"
    rules = 'acl = "write"'
    access_control = True

    def __init__(self) -> None:
        self._tokens: dict[str, Token] = {}
        self._newest: deque[str] = deque(maxlen=NEWEST_MAX)

    # -- generator -------------------------------------------------------------------------------

    def next(self, context: Context) -> Invocation:
        """Return the next operation of a worker."""
        rng, own = context.rng, context.memory.get("own")
        if self._newest and rng.random() < _USE_SHARE:
            return Invocation("use", rng.choice(self._newest), rng.choice(tuple(_USES)))
        if own is None:
            own = context.memory["own"] = f"t{len(self._tokens)}"
            self._tokens[own] = Token(own, new_id(rng), new_id(rng), bool(rng.randrange(2)))
            self._newest.append(own)
            return Invocation("create", own, ALLOWED)
        if rng.random() < _DELETE_SHARE:
            return Invocation("delete", own)
        return Invocation("change", own, rng.choice((ALLOWED, DENIED)))

    def final(self, context: Context) -> Iterable[Invocation]:
        """Use the newest tokens at each server."""
        return [
            Invocation("use", token, "default", node=server)
            for token in self._newest
            for server in context.servers
        ]

    # -- client ----------------------------------------------------------------------------------

    async def invoke(self, context: Context, invocation: Invocation) -> Completion:
        """Execute an operation once; see `Workload.invoke`."""
        if invocation.f == "use":
            return await super().invoke(context, invocation)
        own = context.memory.pop("own")  # given up if the outcome is unknown, also by a timeout
        done = await super().invoke(context, invocation)
        exists = done.type is (Type.FAIL if invocation.f == "delete" else Type.OK)
        if exists or (done.type is Type.FAIL and invocation.f == "change"):
            context.memory["own"] = own
        return done

    async def steps(self, context: Context, node: str, invocation: Invocation) -> Completion:
        """Execute an operation. A request that fails ends it by `Ended`."""
        assert invocation.key is not None
        client, value, token = context.client, invocation.value, self._tokens[invocation.key]
        match invocation.f:
            case "use":
                value = await _decision(client, node, token, value)
            case "create":
                await _create(client, node, token)
            case "change" if token.by_link:
                await _put(client, node, f"token/{token.accessor}", token.body(value))
            case "change":
                body = {"Name": token.name, "Rules": token.rules(value)}
                await _put(client, node, f"policy/{token.policy}", body)
            case _:
                await write(client, node, "DELETE", f"/v1/acl/token/{token.accessor}")
                with suppress(Ended):  # a policy without a token has no effect
                    await write(client, node, "DELETE", f"/v1/acl/policy/{token.policy}")
        return Completion(Type.OK, value, node)

    def checker(self) -> Checker:
        """Return the checker of the history; see `jepsen_like.checkers.tokens`."""
        return check_tokens


async def _create(client: Client, node: str, token: Token) -> None:
    """Create a token with its policy.

    Raises:
        Ended: FAIL if the token certainly does not exist, else INFO.
    """
    try:
        body = {"Name": token.name, "Rules": token.rules(ALLOWED)}
        token.policy = decoded(await _put(client, node, "policy", body), dict[str, Any])["ID"]
    except Ended as ended:
        raise Ended(Type.FAIL, f"no policy: {ended.reason}") from ended
    await _put(client, node, "token", token.body(ALLOWED))


async def _put(client: Client, node: str, path: str, body: dict[str, Any]) -> Response:
    return await write(client, node, "PUT", f"/v1/acl/{path}", body=msgspec.json.encode(body))


async def _decision(client: Client, node: str, token: Token, use: str) -> str | None:
    """Return the state of a token by which a server decides.

    Raises:
        Ended: FAIL: the server did not decide.
    """
    method, params = _USES[use]
    headers = {TOKEN_HEADER: token.secret}
    path = f"/v1/kv/{PREFIX}{token.name}"
    try:
        response = await client.request(node, method, path, params=params, headers=headers)
    except (NotSent, NoResponse) as error:
        raise Ended(Type.FAIL, f"no answer: {error}") from error
    code = response.headers.get("x-raftreg-error", "")
    if code == "acl_not_found":
        return None
    if code == "permission_denied":
        return DENIED
    if response.status == 200 or (response.status == 404 and response.index is not None):
        return ALLOWED
    raise Ended(Type.FAIL, refusal(response))
