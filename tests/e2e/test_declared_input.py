"""A request does what it says or gets 400, at a server and through an agent, on each fast path."""

import itertools
from collections.abc import AsyncIterator

import httpx
import pytest

from tests.e2e.cluster import HTTP_PORT, Cluster

numbers = itertools.count()
NODE = {"Node": "NAME", "Address": "10.0.0.1"}
FAILING = {"Name": "NAME", "Status": "critical"}


def kv(verb: str, **fields: object) -> list[object]:
    return [{"KV": {"Verb": verb, **fields}}]


#: Request, body, and a part of the error. `NAME` is a key, a node, and an instance on that node.
REFUSED = [
    ("DELETE kv/NAME?recurse=flase", None, '?recurse: "flase"'),
    ("DELETE kv/NAME?recurse=None", None, '?recurse: "None"'),
    ("DELETE kv/NAME?recurse&dry-run", None, '"dry-run"'),
    ("DELETE kv/NAME?recurse&ns=team-b", None, '?ns "team-b"'),
    ("DELETE kv/NAME?recurse&recurse=false", None, "?recurse is given twice"),
    ("DELETE kv/NAME", {"cas": 7}, "takes no body"),
    ("PUT kv/NAME?CAS=0", "new", '"CAS"; did you mean "cas"?'),
    ("PUT kv/NAME?aquire=ID", "new", '"aquire"; did you mean "acquire"?'),
    ("PUT kv/NAME?datacenter=west", "new", '"datacenter"; did you mean "dc"?'),
    ("PUT kv/NAME?dc=dc1&dc=west", "new", "?dc is given twice"),
    ("PUT kv/NAME?flags=1&flags=2", "new", "?flags is given twice"),
    ("PUT kv/NAME?index=1", "new", '"index"'),
    ("PUT kv/NAME?renew=nope", None, '?renew: "nope"'),
    ("PUT config?cas=", {"Kind": "service-defaults", "Name": "NAME"}, "Invalid cas"),
    ("PUT txn", kv("delete-tree"), "delete-tree needs a Key"),
    ("PUT txn", kv("delete-tree", Prefix="q/"), '"Prefix"'),
    ("PUT txn", kv("delete-tree", Key="NAME", Namespace="b"), 'Namespace "b"'),
    (
        "PUT txn",
        kv("set", Key="NAME", Val="eA=="),
        '"Val" in operation 0.KV; did you mean "Value"?',
    ),
    ("PUT txn", kv("set", Key="NAME", Index=1), "set takes no Index"),
    ("PUT txn", kv("set", Key="NAME", Session="s"), "set takes no Session"),
    ("PUT txn", kv("delete", Key="NAME", Index=1), "delete takes no Index"),
    ("PUT txn", kv("get", Key="NAME", Value="eA=="), "get takes no Value"),
    ("PUT session/create", {"TLL": "30s"}, '"TLL"; did you mean "TTL"?'),
    ("PUT agent/maintenance?enable=true&service=api", None, '"service"'),
    ("PUT agent/check/register", FAILING | {"TTL": "1h", "ServiceName": "api"}, "needs ServiceID"),
    ("PUT agent/check/register", FAILING | {"TTL": 30}, 'write "30s"'),
    ("PUT agent/check/register", FAILING | {"HTTP": "http://a", "TCP": "a:1"}, "(http, tcp)"),
    ("PUT agent/check/pass/NAME", {"Output": "fine"}, "takes no body"),
    ("PUT agent/check/update/NAME", {"Status": "passing", "Ouput": "x"}, '"Output"?'),
    ("PUT agent/service/register", {"Name": "NAME", "Namespace": "b"}, 'Namespace "b"'),
    ("PUT agent/service/register", {"Name": "NAME", "Weights": {"Pasing": 2}}, '"Passing"?'),
    ("PUT catalog/register", NODE | {"Service": {"Service": "a"}, "Chek": FAILING}, '"Check"?'),
    ("PUT catalog/register", NODE | {"Check": FAILING | {"ServiceName": "a"}}, "needs ServiceID"),
    ("PUT catalog/register", NODE | {"Check": FAILING | {"Definition": {"HTPP": "x"}}}, '"HTTP"?'),
    ("PUT catalog/deregister", {"Node": "NAME", "ServiceID": ""}, "ServiceID is empty"),
    ("PUT catalog/deregister", {"Node": "NAME", "ServiceID": None}, "ServiceID is empty"),
    ("PUT catalog/deregister", {"Node": "NAME", "SerivceID": ""}, "ServiceID is empty"),
    ("PUT catalog/deregister", {"Node": "NAME", "ServiceName": None}, "ServiceName is empty"),
    ("PUT catalog/deregister", {"Node": "NAME", "ID": ""}, "ID is empty"),
    ("PUT catalog/deregister", {"Node": "NAME", "checkid": ""}, "CheckID is empty"),
    ("PUT catalog/deregister", {"Node": "NAME", "ID": "NAME"}, '"ID"'),
    ("PUT catalog/deregister?ServiceID=NAME", {"Node": "NAME"}, '"ServiceID"'),
    ("GET health/service/NAME?pasing&stale", None, '"pasing"; did you mean "passing"?'),
    ("GET health/service/NAME?tags=v2&cached", None, '"tags"; did you mean "tag"?'),
    ("GET health/service/NAME?stale=flase", None, '?stale: "flase"'),
    ("GET health/service/NAME?Datacenter=west", None, 'did you mean "dc"?'),
    ("GET health/service/NAME?sameness-group=g", None, '"sameness-group"'),
    ("GET catalog/service/NAME?passing&stale", None, '"passing"'),
    ("GET catalog/nodes?at=1&stale", None, '"at"'),
    ("GET kv/NAME?partition=b", None, '?partition "b"'),
    ("GET kv/NAME?recurse&filter=x", None, '"filter"'),
    ("GET kv/NAME?index=1&recurse=flase", None, '?recurse: "flase"'),
]
#: What clients of Consul send without meaning, and what newer ones may send.
ACCEPTED = [
    ("PUT kv/NAME?ns=default&partition=&dc=dc1&dc=dc1&wait=5000ms&stale&token=", "old"),
    ("PUT session/create", {"Namespace": "default", "CreateIndex": 7, "Newer": {"For": "0s"}}),
    ("PUT txn", kv("get", Key="NAME", Value=None, Flags=0, Index=0, Session="")),
    ("PUT agent/service/register", {"Name": "NAME", "Newer": False, "Partition": "default"}),
    ("PUT agent/service/deregister/NAME", {}),
    ("GET health/service/NAME?merge-central-config&hash=1&_=1&ns=*&tag=a&tag=b&peer=", None),
    ("GET kv/NAME?near=_agent&node-meta=a:b&connect=true&global&local-only=true&filter=", None),
    ("GET catalog/service/NAME?passing=false", None),
]


class Caller:
    """A client of one process, with a key, a node and an instance of a new name."""

    def __init__(self, http: httpx.AsyncClient) -> None:
        self._http, self._name = http, f"declared-{next(numbers)}-x"

    async def __call__(self, line: str, body: object = None) -> httpx.Response:
        """Send a text as it is, and any other body as JSON."""
        method, target = line.replace("NAME", self._name).split()
        text = httpx.Request(method, "/", json=body).content.decode()
        text = body if isinstance(body, str) else text.replace("NAME", self._name)
        return await self._http.request(method, target, content=text)


@pytest.fixture(params=["servers", "agents"])
async def send(cluster: Cluster, request: pytest.FixtureRequest) -> AsyncIterator[Caller]:
    address = getattr(cluster, request.param)[0].address
    async with httpx.AsyncClient(base_url=f"http://{address}:{HTTP_PORT}/v1/", timeout=60) as http:
        send = Caller(http)
        for line, body in (
            ("PUT kv/NAME", "old"),
            ("PUT kv/NAME/a", "old"),
            ("PUT catalog/register", NODE | {"Service": {"Service": "NAME"}}),
        ):
            (await send(line, body)).raise_for_status()
        yield send


async def test_input_that_would_be_ignored_is_refused_and_changes_nothing(send: Caller) -> None:
    reads = "GET kv/NAME?recurse", "GET catalog/node/NAME", "GET health/node/NAME"
    before = [(await send(line)).json() for line in (*reads, "GET agent/checks")]
    for line, body, error in REFUSED:
        response = await send(line, body)
        assert (response.status_code, error in response.text) == (400, True), (line, response.text)
    assert [(await send(line)).json() for line in reads] == before[:-1]
    assert (await send("GET agent/checks")).json().keys() == before[-1].keys()


async def test_input_without_meaning_passes(send: Caller) -> None:
    for line, body in ACCEPTED:
        response = await send(line, body)
        assert response.status_code == 200, (line, response.text)


@pytest.mark.parametrize("no", ["false", "0", "Off"])
async def test_a_flag_that_is_false_is_not_set(send: Caller, no: str) -> None:
    assert len((await send(f"GET kv/NAME?recurse={no}&raw={no}")).json()) == 1
    assert len((await send(f"GET kv/NAME?recurse={no}&index=1")).json()) == 1
    assert (await send(f"GET health/service/NAME?stale={no}&consistent")).status_code == 200
    await send(f"PUT kv/NAME%2F%2F%C3%A4%3F?renew={no}", "new")
    assert (await send("GET kv/NAME%2F%2F%C3%A4%3F?raw=true")).text == "new"
    await send(f"DELETE kv/NAME?recurse={no}")
    assert (await send("GET kv/NAME")).status_code == 404
    assert (await send("GET kv/NAME/a?raw")).text == "old"


@pytest.mark.parametrize("fields", [{}, {"Datacenter": "", "ServiceID": "", "CheckID": ""}])
async def test_a_node_is_removed_by_its_name_and_as_go_does(send: Caller, fields: dict) -> None:
    await send("PUT catalog/deregister", {"Node": "NAME"} | fields)
    assert (await send("GET catalog/node/NAME")).json() is None
