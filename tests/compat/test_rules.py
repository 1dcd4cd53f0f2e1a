"""Random rules allow what they allow in Consul; those with capitals in a level allow no more."""

import json
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest

from tests.compat.sides import Side, both
from tests.compat.test_access_control import SETTINGS, _is_bootstrapped

LEVELS = ("read", "write", "deny")
QUESTIONS = [
    {"Resource": resource, "Access": access, "Segment": name}
    for resource in ("key", "service", "intention", "operator")
    for access in ("read", "write")
    for name in ("a", "ab")
]


@pytest.fixture(scope="module")
def sides(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Side, Side]]:
    with both(tmp_path_factory.mktemp("rules"), SETTINGS, _is_bootstrapped) as started:
        yield started


def rule(rng: Random, levels: tuple[str, ...]) -> str:
    kind = rng.choice(("key", "Key", "service", "service", "operator"))
    if kind == "operator":
        return f'operator = "{rng.choice([each for each in ("", *levels) if each != "READ"])}"'
    more = rng.choice(("", f'intentions = "{rng.choice(levels)}"')) if kind == "service" else ""
    policy = f'{rng.choice(("policy", "Policy"))} = "{rng.choice(levels)}"'
    return f'{kind}{rng.choice(("", "_prefix"))} "a" {{ {policy} {more} }}'


def allowed(side: Side, name: str, rules: str) -> set[str]:
    """Return the permissions of a token with these rules."""

    def ask(method: str, path: str, body: Any, token: str = side.kept["secret"]) -> Any:
        answer = side.request(method, path, json.dumps(body).encode(), {"X-Consul-Token": token})
        assert answer.status == 200, (side.name, rules, answer.body)
        return json.loads(answer.body)

    ask("PUT", "/v1/acl/policy", {"Name": name, "Rules": rules})
    secret = ask("PUT", "/v1/acl/token", {"Policies": [{"Name": name}]})["SecretID"]
    answers = ask("POST", "/v1/internal/acl/authorize", QUESTIONS, secret)
    return {"{Resource}:{Access}:{Segment}".format(**row) for row in answers if row["Allow"]}


@pytest.mark.parametrize("capitals", [(), ("READ", "Write", "DENY")], ids=len)
def test_rules_allow_what_they_allow_in_consul(
    sides: tuple[Side, Side], capitals: tuple[str, ...]
) -> None:
    for seed in range(100):
        rng = Random(seed)
        lines = [rule(rng, LEVELS + capitals) for _ in range(rng.randint(1, 6))]
        whole = [each for each in lines if each.startswith("operator")]  # raftreg takes only one
        rules = "\n".join([each for each in lines if each not in whole] + whole[-1:])
        consul, raftreg = (allowed(side, f"p{len(capitals)}-{seed}", rules) for side in sides)
        assert raftreg == (raftreg & consul if capitals else consul), rules
