"""Two properties of all routes of a server and an agent, for random narrow tokens."""

import re
from collections.abc import Callable
from random import Random
from typing import Any

import msgspec
import pytest

from tests.server.access.rights.oracle import forbidden, tables
from tests.server.access.rights.requests import BODIES, draw_for, is_closed, requests
from tests.server.access.rights.world import HOSTS, READ, Request, Response, Rules, World, world
from tests.support.properties import USUAL_EXAMPLES, examples

#: Further rounds until each write has been both done and refused.
MORE_ROUNDS_MAX = 60
#: `make test` has too few rounds for that, and adds none.
IS_QUICK = examples(USUAL_EXAMPLES) < USUAL_EXAMPLES
#: Writes that no narrow token gets a 200 for here, or no refusal, with the reason.
NEVER_DONE = {
    "PUT /v1/mesh/chaos": "no host has agreed to experiments",
    "PUT /v1/mesh/config/{kind}/{name}/restore": "indexes differ, so the revision is unknown",
    "PUT /v1/acl/hosts/{node}/grants": "only the token of a joined host may",
    "DELETE /v1/acl/hosts/{node}/grants/{user}": "only the token of a joined host may",
    "DELETE /v1/acl/join": "only the token of an invited person may",
    "PUT /v1/acl/token/{id}/rotate": "only a host, a person or a grant may",
    "POST /v1/acl/logout": "only the token of a login may",
}
NEVER_REFUSED = {
    "PUT /v1/mesh/chaos/stop": "every token may stop experiments",
    "PUT /v1/mesh/chaos/{id}/stop": "every token may stop experiments",
    "POST /v1/acl/authorize": "it tells a token its own rights",
    "POST /v1/internal/acl/authorize": "it tells a token its own rights",
}


#: Names that a refusal may have although the request does not.
_KNOWN = {*HOSTS, "raftreg/bridge/"}


def is_refusal(response: Response) -> bool:
    """Return whether a response reports a missing permission, also that of a transaction."""
    return response.status in (403, 409) and "Permission denied" in response.text


def case(seed: int, rules: Rules, request: Request) -> str:
    """Describe a failure."""
    return f"seed {seed}: {request}\nby a token with\n{rules.text()}"


async def test_every_write_has_a_generator():
    async with world(Rules({})) as made:
        routes = made.routes()
    writes = {route for route in routes if not route.startswith("GET ")}
    assert {route for route in writes if not is_closed(route, routes[route])} == set(BODIES)


async def test_a_token_changes_only_rows_that_it_may_write():
    """A refused request is no log entry, and no response has the content of a hidden row."""
    done, refused = set(NEVER_DONE), set(NEVER_REFUSED)
    for seed in range(examples(16) + MORE_ROUNDS_MAX):
        if seed >= examples(16) and (IS_QUICK or done & refused >= set(BODIES)):
            return
        rules = Rules.random(Random(seed))
        async with world(rules) as made:
            state, before = made.registry.machine.state, tables(made)
            for request in requests(draw_for(seed, rules, made), made.routes()):
                index, response = state.index, await made.send(request)
                after, where = tables(made), case(seed, rules, request)
                assert not forbidden(rules, before, after), where
                assert not _hidden_marks(made, request, response), (response, where)
                if is_refusal(response):
                    assert (state.index, after) == (index, before), where
                    further = _refused_names(response) - _words(request.text) - _KNOWN
                    assert all(rules.reads("service", name) for name in further), where
                    refused.add(request.route)
                elif response.status in (200, 304):
                    done.add(request.route)
                before = after
    assert done & refused >= set(BODIES)


def _hidden_marks(made: World, request: Request, response: Response) -> set[str]:
    if request.route == "PUT /v1/internal/node-sync":
        return set()  # see `EXCEPTIONS`
    found = set(re.findall(r"mark-[\w-]+-", response.text))
    if re.search("/agent/mesh/config|/v3/", request.route):  # see `EXCEPTIONS`
        found = {mark for mark in found if not mark.startswith("mark-entry-")}
    # As in Consul, these show a service without the permission for its node.
    by_service = re.search("txn|catalog/services|/agent/(services?|checks|health)", request.route)
    hidden = made.hidden if by_service else made.hidden | made.on_hidden_nodes
    return hidden & found


def _refused_names(response: Response) -> set[str]:
    names = re.findall(r' on \\?"([^"\\]+)', response.text)
    return {name.removesuffix("-sidecar-proxy") for name in names}


def _words(text: str) -> set[str]:
    key = re.sub("^/v1/(kv|history/values)/", "", text)
    return {*re.findall(r"[\w-]+", text), *re.findall(r"\w+/\w*", key)}


@pytest.mark.parametrize("levels", [{}, {("service", "*"): READ, ("node", "*"): READ}])
async def test_a_caller_without_a_right_to_write_proposes_nothing(levels):
    """The caller is anonymous, or reads the catalog. It sends known and unknown ids."""
    rules = Rules(levels)
    async with world(rules) as made:
        state, routes = made.registry.machine.state, made.routes()
        for seed in range(3):
            for request in requests(draw_for(seed, rules, made), routes):
                if not (levels and request.route.endswith("/stop")):  # see `NEVER_REFUSED`
                    index, _ = state.index, await made.send(request)
                    assert state.index == index, request


# -- hidden rows -----------------------------------------------------------------------------------


def _meets_hidden_row(made: World, rules: Rules, request: Request) -> bool:
    if request.route.startswith("GET ") or not rules.writes_any("node", "service", "session"):
        return False
    if request.route == "PUT /v1/txn":
        writes = [each for each in request.body if next(iter(each.values()))["Verb"] != "get"]
        request = request._replace(body=writes)
    is_of_catalog = re.search(
        "catalog|txn|external|session/create|agent/(serv|check)", request.route
    )
    return bool(is_of_catalog and _words(request.text.lower()) & made.taken)


def _names_hidden_uuid(made: World, _rules: Rules, request: Request) -> bool:
    uuids = {word for word in _words(request.text) & made.taken if len(word) == 36}
    return (
        bool(uuids)
        and not re.search("catalog|ui/", request.route)
        and (request.route != "PUT /v1/txn" or '"lock"' in request.text)
    )


def _routes(pattern: str) -> Callable[[World, Rules, Request], bool]:
    return lambda _world, _rules, request: bool(re.search(pattern, request.route))


#: Requests whose responses depend on hidden rows, by reason (docs/reference/permissions.md).
EXCEPTIONS: dict[str, Callable[[World, Rules, Request], bool]] = {
    "A writer learns that a node exists and that an id is taken, as it can't take it over": (
        _meets_hidden_row
    ),
    "The random id of a session, query or intention tells that it exists": _names_hidden_uuid,
    "Every token may stop an experiment": _routes("PUT /v1/mesh/chaos/.*stop"),
    "A drain says whether the cluster can spare its host or instance": _routes("/v1/drain/"),
    "An experiment names the hosts of its service": _routes("PUT /v1/mesh/chaos$"),
    "An agent's token reads the whole catalog": _routes("/internal/(view|node-sync|renew)"),
    "Envoy gets the document of `mesh/config`, in steps that depend on time": _routes("/v3/"),
    "The figures of a process count all rows": _routes("GET /v1/agent/(self|metrics)$"),
}
#: Fields that differ between any two registries: indexes, times and certificates.
_VARYING_FIELDS = re.compile(
    r"[Ii]ndex$|Revision|Offered|LastChange|RestoredFrom|Time$|At$|LastSeen|Seconds|AheadS|Now$|Ms$"
    r"|Valid(After|Before)|Not(After|Before)|Serial|Cert|PrivateKey|RootID|SigningKey|Roots"
    r"|Since$|wall_s"
    r"|FilteredByACLs"  # the same as the header
)
#: The same in texts: random ids, ports, and indexes in errors.
_VARYING_TEXT = re.compile(
    r"\w{8}-\w{4}-4\w{3}-\w{4}-\w{12}|(?<=127\.0\.0\.1:)\d{5}|(?<=known is )\d+"
    r"|(?<=index )\d+|(?<=index: )\d+"
    r"|All checks passing|No checks found"  # an alias check follows the hidden checks of its host
)


def _normal(value: Any, *, is_ordered: bool) -> Any:
    if isinstance(value, dict):
        kept = (key for key in value if not _VARYING_FIELDS.search(key))
        return {key: _normal(value[key], is_ordered=is_ordered) for key in kept}
    if isinstance(value, list):
        items = [_normal(item, is_ordered=is_ordered) for item in value]
        return items if is_ordered else sorted(items, key=repr)
    return value


def normalised(request: Request, response: Response) -> tuple[int, Any]:
    """Return a response without the parts that vary."""
    text = _VARYING_TEXT.sub("?", response.text)
    # These lists are shuffled, or sorted by random ids.
    is_ordered = not re.search("/query|/session", request.route)
    try:
        body = msgspec.json.decode(text)
    except msgspec.DecodeError:
        return response.status, text
    if request.route == "GET /v1/problems":  # each host reports its own ones by a timer
        body["Problems"] = [each for each in body["Problems"] if not each["Host"]]
    return response.status, _normal(body, is_ordered=is_ordered)


async def test_responses_are_those_of_a_registry_without_the_hidden_rows():
    done, refused = set(), set()
    covered = {"PUT /v1/txn", "PUT /v1/config", "PUT /v1/agent/service/register"}
    for seed in range(examples(10) + MORE_ROUNDS_MAX):
        if seed >= examples(10) and (IS_QUICK or done & refused >= covered):
            return
        rules = Rules.random(Random(seed))
        async with world(rules) as made, world(rules, with_hidden=False) as bare:
            for request in requests(draw_for(seed, rules, made), made.routes()):
                if any(holds(made, rules, request) for holds in EXCEPTIONS.values()):
                    continue
                response, expected = await made.send(request), await bare.send(request)
                where = case(seed, rules, request)
                assert normalised(request, response) == normalised(request, expected), where
                done |= {request.route} if response.status == 200 else set()
                refused |= {request.route} if is_refusal(response) else set()
    assert done & refused >= covered
