"""Each limit of a table warns in time."""

import re
from pathlib import Path

import pytest

from raftreg import core
from raftreg.core.access.invitations import Invitation
from raftreg.core.access.records import AclToken, Origin
from raftreg.core.state import State
from raftreg.server.limits import tables
from raftreg.server.problems.rule import Moment

#: Limits of one request or one row, which no table approaches over time.
_OF_A_REQUEST = {
    "ANSWER_BYTES_MAX",
    "EVENT_FILTER_BYTES_MAX",
    "EVENT_NAME_BYTES_MAX",
    "EVENT_PAYLOAD_BYTES_MAX",
    "KV_TTL_MS_MAX",
    "NESTING_MAX",
    "OPERATIONS_MAX",
    "TOKEN_RULES_CHARS_MAX",
    "TTL_S_MAX",
    "TXN_OPERATIONS_MAX",
    "WRITTEN_ROWS_MAX",
}


def _found(state, servers=3):
    found = tables.full_tables(lambda: servers, {}, Moment(state, 1.0))
    return [(each.code, each.subject, each.warning) for each in found if each]


def _limits_in(text):
    return set(re.findall(r"\b[A-Z_]+_MAX\b", text))


def test_each_limit_by_which_the_core_refuses_is_in_the_table():
    refusing = set()
    for path in Path(core.__file__).parent.rglob("*.py"):
        for code in re.split(r"\n\n\n", path.read_text()):
            if code.startswith(("def ", "class ")) and "Refused" in code:
                refusing |= _limits_in(code)
    assert refusing - _limits_in(Path(tables.__file__).read_text()) == _OF_A_REQUEST


@pytest.mark.parametrize(("count", "warnings"), [(39_999, []), (40_000, [True]), (49_999, [False])])
def test_tokens_are_full_when_no_host_can_join(count, warnings):
    state = State()
    state.acl.tokens = dict.fromkeys(range(count))
    assert _found(state) == [("tokens_limit", "", each) for each in warnings]


def test_the_tokens_of_logins_count_apart_and_by_subject():
    state, origin = State(), Origin(method="ci", holder="job")
    for number in range(8_000):
        state.logins.add_token(AclToken(accessor=str(number), secret_hash=b"", origin=origin), 0)
    assert _found(state) == [("subject_tokens_limit", "auth-method ci", True)]


@pytest.mark.parametrize("revoked", [False, True])
def test_invitations_that_have_ended_take_no_room(revoked):
    state = State()
    state.invitations = dict.fromkeys(range(1_000), Invitation(secret_hash=b"a", revoked=revoked))
    assert _found(state) == ([] if revoked else [("invitations_limit", "", False)])


def test_servers_and_grants():
    state = State()
    state.acl.put_token(AclToken(accessor="h", secret_hash=b"h", origin=Origin(holder="a1")))
    for name in map(str, range(80)):
        state.acl.put_token(AclToken(accessor=name, secret_hash=b"", origin=Origin(parent="h")))
    assert _found(state, 32) == [("grants_limit", "host a1", True), ("servers_limit", "", False)]


async def test_the_list_names_the_owners_of_checks_and_intentions(api):
    checks = [{"Name": f"c{n}", "ServiceID": "web", "Status": "passing"} for n in range(256)]
    body = {"Node": "a1", "Address": "127.0.0.1", "Service": {"Service": "web"}, "Checks": checks}
    await api.json("PUT", "/v1/catalog/register", json=body)
    sources = [{"Name": f"s{n}", "Action": "allow"} for n in range(3_300)]
    entry = {"Kind": "service-intentions", "Name": "db", "Sources": sources}
    await api.json("PUT", "/v1/config", json=entry)
    listed = (await api.json("GET", "/v1/problems"))["Problems"]
    assert [(each["Code"], each["Subject"], each["Warning"]) for each in listed] == [
        ("instance_checks_limit", "host a1", False),
        ("intentions_limit", "service db", True),
    ]
