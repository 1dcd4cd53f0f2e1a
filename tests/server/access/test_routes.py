"""/v1/acl of a server that enforces access control."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from raftreg.config import AccessSettings
from raftreg.config.acl import RESET_FILE, RESET_LAST
from raftreg.core.access.builtin import TEMPLATES
from raftreg.core.access.records import ANONYMOUS_ID, MANAGEMENT_ID
from raftreg.core.access.rules import parse_rules
from raftreg.runtime.clock import ManualClock
from raftreg.server.access.recent_secrets import KEPT_S
from tests.server.conftest import Running, running
from tests.support.waiting import eventually

UNKNOWN = "6f1b6a0e-0a1e-4d5a-8c1a-0123456789ab"
KEYS = 'key_prefix "a/" { policy = "read" }'


class Acl:
    """Requests below /v1/acl with a token."""

    def __init__(self, api: Running, token: str = "") -> None:
        self.api = api
        self.token = token

    async def ask(self, request: str, body: Any = None, **headers: str) -> tuple[int, Any]:
        """Send "METHOD path"; return status and body."""
        method, path = request.split(" ", 1)
        if self.token:
            headers["X-Consul-Token"] = self.token
        path = path if path.startswith("/") else f"/v1/acl/{path}"
        status, found, _ = await self.api.ask(method, path, json=body, headers=headers)
        return status, found

    async def get(self, request: str, body: Any = None) -> Any:
        """Send a request that must succeed."""
        status, found = await self.ask(request, body)
        assert status == 200, found
        return found


@asynccontextmanager
async def controlled(data_dir: Path, *, enforce: bool) -> AsyncIterator[Acl]:
    """Start a server with access control; the requests are anonymous."""
    settings = AccessSettings(enabled=True, enforce=enforce)
    async with running(ManualClock(), acl=settings, data_dir=str(data_dir)) as api:
        await eventually(lambda: api.machine.state.acl.is_on)
        yield Acl(api)


@pytest.fixture
async def acl(tmp_path: Path) -> AsyncIterator[Acl]:
    """Requests with a management token."""
    async with controlled(tmp_path, enforce=True) as nobody:
        yield Acl(nobody.api, (await nobody.get("PUT bootstrap"))["SecretID"])


async def test_there_is_one_bootstrap_until_a_reset(acl: Acl, tmp_path: Path) -> None:
    """A file in the data directory permits one more. It counts once."""
    nobody, table = Acl(acl.api), acl.api.machine.state.acl
    refused = (
        "Permission denied: ACL bootstrap no longer allowed "
        f"(reset index: {table.settings.bootstrap_index})"
    )
    index = acl.api.machine.state.index
    assert await nobody.ask("PUT bootstrap") == (403, refused)
    assert acl.api.machine.state.index == index  # nothing was written for an unknown caller
    (tmp_path / RESET_FILE).write_text("3")
    assert (await nobody.ask("PUT bootstrap"))[0] == 403
    for content in (RESET_LAST, "index"):
        index = str(table.settings.bootstrap_index)
        (tmp_path / RESET_FILE).write_text(index if content == "index" else content)
        made = await nobody.get("PUT bootstrap", {"BootstrapSecret": ""})
        assert made["ID"] == made["SecretID"]
        assert (await nobody.ask("PUT bootstrap"))[0] == 403
        assert (await Acl(acl.api, made["ID"]).get("GET token/self"))["SecretID"] == made["ID"]


async def test_of_many_at_once_one_bootstrap_succeeds(tmp_path: Path) -> None:
    """The others are refused when they are applied."""
    async with controlled(tmp_path, enforce=True) as nobody:
        answers = await asyncio.gather(*(nobody.ask("PUT bootstrap") for _ in range(20)))
        assert sorted(status for status, _ in answers) == [200] + [403] * 19


async def test_the_secret_of_the_first_token_can_be_chosen(tmp_path: Path) -> None:
    """Tools that install clusters do so. Others than UUIDs are refused."""
    async with controlled(tmp_path, enforce=False) as nobody:
        assert (await nobody.ask("PUT bootstrap", {"BootstrapSecret": "easy"}))[0] == 400
        made = await nobody.get("PUT bootstrap", {"BootstrapSecret": UNKNOWN})
        assert made["SecretID"] == UNKNOWN


@pytest.mark.parametrize("enforce", [False, True])
async def test_permissions_are_needed_also_in_audit_mode(tmp_path: Path, enforce: bool) -> None:
    """Otherwise anybody could make a token there that is valid later."""
    async with controlled(tmp_path, enforce=enforce) as nobody:
        stranger = Acl(nobody.api, UNKNOWN)
        for request in ("GET tokens", "PUT token", "GET policies", "DELETE role/x", "GET roles"):
            status, text = await nobody.ask(request, {})
            assert (status, text[:32]) == (403, "Permission denied: anonymous tok")
            assert await stranger.ask(request, {}) == (403, "ACL not found")
        assert (await nobody.get("GET token/self"))["AccessorID"] == ANONYMOUS_ID
        assert await stranger.ask("GET token/self") == (403, "ACL not found")


async def test_a_token_lives(acl: Acl) -> None:
    """It is created, read, updated with what was read, cloned and deleted."""
    policy = await acl.get("PUT policy", {"Name": "keys", "Rules": KEYS})
    role = await acl.get("PUT role", {"Name": "ops", "Policies": [{"Name": "keys"}]})
    made = await acl.get(
        "PUT token",
        {
            "Description": "t",
            "Policies": [{"ID": policy["ID"]}, {"Name": "global-management"}],
            "Roles": [{"Name": "ops"}],
            "ServiceIdentities": [{"ServiceName": "web"}],
            "NodeIdentities": [{"NodeName": "n1.example", "Datacenter": "dc1"}],
            "TemplatedPolicies": [
                {"TemplateName": "builtin/service", "TemplateVariables": {"Name": "api"}}
            ],
            "ExpirationTTL": "1h",
        },
    )
    path = f"token/{made['AccessorID']}"
    assert made["Policies"] == [
        {"ID": policy["ID"], "Name": "keys"},
        {"ID": MANAGEMENT_ID, "Name": "global-management"},
    ]
    assert made["Roles"] == [{"ID": role["ID"], "Name": "ops"}]
    assert await acl.get(f"GET {path}") == made

    acl.api.advance(KEPT_S + 1)
    shown = await acl.get(f"GET {path}")
    assert shown == {**made, "SecretID": "<hidden>"}
    updated = await acl.get(f"PUT {path}", {**shown, "Description": "u"})
    assert updated["Description"] == "u"
    assert {name: updated[name] for name in ("Policies", "ExpirationTime", "CreateTime")} == {
        name: made[name] for name in ("Policies", "ExpirationTime", "CreateTime")
    }
    assert (await Acl(acl.api, made["SecretID"]).get("GET token/self"))["Description"] == "u"

    copy = await acl.get(f"PUT {path}/clone", {})
    assert (copy["Description"], copy["Roles"]) == ("u", made["Roles"])
    assert copy["SecretID"] not in ("<hidden>", made["SecretID"])
    assert await acl.get(f"DELETE {path}") is True
    status, text = await acl.ask(f"GET {path}")
    assert (status, text) == (404, f'token "{made["AccessorID"]}" not found: ACL not found')


async def test_tokens_are_listed_without_secrets(acl: Acl) -> None:
    """The filters choose by links and identities. Expired tokens are left out."""
    policy = await acl.get("PUT policy", {"Name": "keys"})
    by_policy = await acl.get("PUT token", {"Policies": [{"Name": "keys"}]})
    by_name = await acl.get("PUT token", {"ServiceIdentities": [{"ServiceName": "web"}]})
    brief = await acl.get("PUT token", {"ExpirationTTL": "1m"})
    rows = await acl.get("GET tokens")
    assert len(rows) == 5
    assert not any("SecretID" in row for row in rows)
    for query, one in ((f"policy={policy['ID']}", by_policy), ("servicename=web", by_name)):
        (row,) = await acl.get(f"GET tokens?{query}")
        assert row["AccessorID"] == one["AccessorID"]
    assert await acl.get("GET tokens?authmethod=x") == []
    acl.api.advance(61)
    assert brief["AccessorID"] not in {row["AccessorID"] for row in await acl.get("GET tokens")}
    assert (await acl.ask(f"GET token/{brief['AccessorID']}"))[0] == 404


async def test_a_repeated_request_returns_the_first_token(acl: Acl) -> None:
    """An agent repeats a request whose response it has lost."""
    name = {"X-Raftreg-Request-Id": "agent/1/0"}
    first, second = [await acl.ask("PUT token", {"Description": "x"}, **name) for _ in "12"]
    assert first == second
    assert first[0] == 200
    assert len(await acl.get("GET tokens")) == 3

    acl.api.advance(KEPT_S + 1)
    status, text = await acl.ask("PUT token", {"Description": "x"}, **name)
    assert status == 409
    assert f"{first[1]['AccessorID']} is lost" in str(text)


async def test_a_token_made_again_shows_its_own_secret(acl: Acl) -> None:
    """Not that of the deleted token with the same accessor."""
    for _ in range(2):
        made = await acl.get("PUT token", {"AccessorID": UNKNOWN})
        assert (await acl.get(f"GET token/{UNKNOWN}"))["SecretID"] == made["SecretID"]
        await acl.get(f"DELETE token/{UNKNOWN}")


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ({"Policies": [{"Name": "nope"}]}, 'No such ACL policy with name "nope"'),
        ({"Roles": [{"Name": "nope"}]}, 'No such ACL role with name "nope"'),
        ({"SecretID": "abc"}, "Invalid Token: SecretID is not a valid UUID"),
        ({"AccessorID": ANONYMOUS_ID}, "are reserved"),
        ({"ExpirationTTL": "1s"}, "ExpirationTime cannot be less than 1m0s in the future"),
        ({"ExpirationTime": "1970-01-01T00:00:00Z"}, "ExpirationTime cannot be before CreateTime"),
        ({"ExpirationTime": "tomorrow"}, "write it as"),
        ({"ServiceIdentities": [{"ServiceName": "a b"}]}, 'identity "a b" has an invalid name'),
        ({"NodeIdentities": [{"NodeName": "n"}]}, "is missing the datacenter field on this token"),
        ({"TemplatedPolicies": [{"TemplateName": "builtin/x"}]}, "there are builtin/service"),
        ({"Rules": KEYS}, "link to a policy"),
        ({"Descripton": "x"}, 'did you mean "Description"?'),
    ],
)
async def test_invalid_tokens(acl: Acl, body: Any, text: str) -> None:
    """The text says what is wrong."""
    status, found = await acl.ask("PUT token", body)
    assert (status, text in found) == (400, True), found


async def test_what_an_update_can_not_change(acl: Acl) -> None:
    """Consul's texts."""
    made = await acl.get("PUT token", {"Local": True})
    path = f"PUT token/{made['AccessorID']}"
    for body, text in (
        ({"Local": False}, f"cannot toggle local mode of {made['AccessorID']}"),
        ({"Local": True, "SecretID": UNKNOWN}, "Changing a tokens SecretID is not permitted"),
        (
            {"Local": True, "ExpirationTTL": "1h"},
            f"Cannot change expiration time of {made['AccessorID']}",
        ),
        ({"AccessorID": UNKNOWN}, "Token Accessor ID in URL and payload do not match"),
    ):
        assert await acl.ask(path, body) == (400, text)
    own = (await acl.get("GET token/self"))["AccessorID"]
    assert (await acl.ask(f"DELETE token/{own}"))[0] == 400
    assert (await acl.ask(f"DELETE token/{ANONYMOUS_ID}"))[0] == 400


async def test_policies_and_roles(acl: Acl) -> None:
    """Names are unique, links follow a new name, and a deleted policy disappears from its roles."""
    policy = await acl.get("PUT policy", {"Name": "keys", "Rules": KEYS, "Datacenters": ["dc1"]})
    assert (await acl.ask("PUT policy", {"Name": "KEYS"}))[0] == 400
    role = await acl.get("PUT role", {"Name": "ops", "Policies": [{"Name": "keys"}]})
    await acl.get(f"PUT policy/{policy['ID']}", {"Name": "new", "Rules": KEYS})
    shown = await acl.get("GET role/name/ops")
    assert shown["Policies"] == [{"ID": policy["ID"], "Name": "new"}]
    assert [row["ID"] for row in await acl.get(f"GET roles?policy={policy['ID']}")] == [role["ID"]]
    assert (await acl.get("GET policy/name/new"))["Rules"] == KEYS
    assert "Rules" not in (await acl.get("GET policies"))[-1]
    assert await acl.get(f"DELETE policy/{policy['ID']}") is True
    assert "Policies" not in await acl.get(f"GET role/{role['ID']}")
    for path in (f"policy/{policy['ID']}", "policy/name/new", "role/name/x", f"role/{UNKNOWN}"):
        status, text = await acl.ask(f"GET {path}")
        assert (status, text.endswith("not found: ACL not found")) == (404, True)
    assert (await acl.ask(f"PUT policy/{policy['ID']}", {"Name": "x"}))[0] == 404


async def test_rules_are_checked(acl: Acl) -> None:
    """The text names the line and the word."""
    rules = 'key "a" { policy = "read" }\n\nservce "web" { policy = "read" }'
    status, text = await acl.ask("PUT policy", {"Name": "x", "Rules": rules})
    assert status == 400
    assert text.startswith('Invalid rules, line 3: unknown resource "servce": use agent, event')


async def test_templates(acl: Acl) -> None:
    """Each preview has rules that can be read; the variable is in its place."""
    assert set(await acl.get("GET templated-policies")) == set(TEMPLATES)
    for name in TEMPLATES:
        assert (await acl.get(f"GET templated-policy/name/{name}"))["TemplateName"] == name
        made = await acl.get(f"POST templated-policy/preview/{name}", {"Name": "web"})
        assert parse_rules(made["Rules"])
        assert "${name}" not in made["Rules"]
    assert (await acl.ask("POST templated-policy/preview/builtin/service", {}))[0] == 400
    assert (await acl.ask("GET templated-policy/name/x"))[0] == 404


async def test_questions_about_permissions(acl: Acl) -> None:
    """The answers are those of the caller's rights, also in audit mode."""
    await acl.get("PUT policy", {"Name": "keys", "Rules": KEYS})
    made = await acl.get("PUT token", {"Policies": [{"Name": "keys"}]})
    asked = [
        {"Resource": "key", "Access": access, "Segment": "a/b"} for access in ("read", "write")
    ]
    reader = Acl(acl.api, made["SecretID"])
    answers = await reader.get("POST /v1/internal/acl/authorize", asked)
    assert [each["Allow"] for each in answers] == [True, False]
    assert (await reader.ask("POST authorize", [{"Resource": "ky", "Access": "read"}]))[0] == 400


async def test_what_consul_has_and_this_registry_has_not(acl: Acl) -> None:
    """Old routes name the new ones."""
    assert (await acl.get("GET replication"))["Enabled"] is False
    for request, instead in (
        ("PUT create", "PUT /v1/acl/token"),
        ("GET info/x", "GET /v1/acl/token/{accessor}"),
    ):
        status, text = await acl.ask(request)
        assert (status, text.endswith(f"use {instead}")) == (404, True)


@pytest.mark.parametrize("kind", ["policy", "role"])
async def test_an_object_can_be_created_with_an_id_of_another_registry(acl: Acl, kind: str) -> None:
    """`cas=0` never replaces an object."""
    made = await acl.get(f"PUT {kind}/{UNKNOWN}?cas=0", {"Name": "moved"})
    assert made["ID"] == UNKNOWN
    assert (await acl.ask(f"PUT {kind}/{UNKNOWN}?cas=0", {"Name": "other"}))[0] == 400
    assert (await acl.ask(f"PUT {kind}/{UNKNOWN}?cas=1", {"Name": "other"}))[0] == 400
    assert (await acl.ask(f"PUT {kind}/mine?cas=0", {"Name": "mine"}))[0] == 400
    assert (await acl.get(f"GET {kind}/{UNKNOWN}"))["Name"] == "moved"


async def test_terraform_may_send_its_content_type_twice(acl: Acl) -> None:
    headers = [("X-Consul-Token", acl.token), *[("Content-Type", "application/json")] * 2]
    for name in "ab":
        body = {"Name": name}
        row = await acl.api.json("PUT", "/v1/acl/policy", json=body, headers=headers)
        assert row["Name"] == name


async def test_only_terraform_gets_its_mark_of_an_unknown_value_for_an_old_secret(acl: Acl) -> None:
    go, typed = {"User-Agent": "Go-http-client/1.1"}, {"Content-Type": "application/json"}
    made = await acl.get("PUT token", {})
    path = f"token/{made['AccessorID']}"
    assert await acl.ask(f"GET {path}", **go, **typed) == (200, made)

    acl.api.advance(KEPT_S + 1)
    for headers in (go, typed):
        assert (await acl.ask(f"GET {path}", **headers))[1]["SecretID"] == "<hidden>"
    _, shown = await acl.ask(f"GET {path}", **go, **typed)
    assert shown == made | {"SecretID": "74D93920-ED26-11E3-AC10-0800200C9A66"}
    await acl.get(f"PUT {path}", shown)
    await Acl(acl.api, made["SecretID"]).get("GET token/self")
    for secret in (shown["SecretID"], shown["SecretID"].lower(), "<hidden>"):
        assert (await acl.ask("PUT token", {"SecretID": secret}))[0] == 400
