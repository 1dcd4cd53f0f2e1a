"""Random commands with few names, and reads of the whole history."""

import asyncio
import threading
from contextlib import asynccontextmanager
from random import Random

import msgspec

from raftreg.core.commands import Deregister, KVOp, KVVerb, Register, Txn
from raftreg.durations import timestamp
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg.schema.catalog.node_sync import NodeSyncRequest
from tests.support.waiting import eventually

KEYS = ("a", "a/", "a/b", "a/b/c", "a/\0'", "b", "b/é")
SERVICES = ("web", "Web", "db", "proxy")


def put(key, value=b"", **fields):
    return KVOp(verb=KVVerb.SET, key=key, value=value, **fields)


def delete_tree(prefix):
    return KVOp(verb=KVVerb.DELETE_TREE, key=prefix)


def key_command(rng: Random, keys=KEYS):
    def operation():
        verb = rng.choices(
            (KVVerb.SET, KVVerb.DELETE, KVVerb.DELETE_TREE, KVVerb.CAS), (9, 2, 2, 1)
        )
        return KVOp(verb=verb[0], key=rng.choice(keys), value=rng.randbytes(rng.randint(0, 2)))

    return Txn(operations=tuple(operation() for _ in range(rng.choice((1, 1, 3, 8)))))


def catalog_command(rng: Random, nodes=("n1", "n2"), services=SERVICES, prefix=""):
    one = rng.choice
    node, name, own_id = one(nodes), one(services), prefix + one("xyz")
    if rng.random() < 0.2:
        return Deregister(
            node=node, service_id=one((own_id, own_id, prefix)), check_id=one(("", "c"))
        )
    proxy = {"kind": "connect-proxy", "proxy": {"DestinationServiceName": one(("web", "db"))}}
    row = ServiceInstance(
        node=node, id=own_id, name=name, tags=one(((), ("v2",))), **proxy if name == "proxy" else {}
    )
    owner = own_id if prefix else one(("", own_id))
    check = Check(node=node, check_id=prefix + one("cde"), status=one([*Status]), service_id=owner)
    host = Node(name=node, address=one(("10.0.0.1", "10.0.0.2")))
    return Register(node=host, service=row, checks=(check,), skip_node_update=bool(prefix))


async def sync(api, node, *checks, services=None, **fields):
    """Report a host with an instance of web a second later, and return that time."""
    api.advance(1)
    web = ServiceInstance(node=node, id="web", name="web")
    request = NodeSyncRequest(
        node=Node(name=node, address="10.0.0.1"),
        services=(web,) if services is None else services,
        checks=tuple(Check(node=node, **{"service_id": "web", **each}) for each in checks),
        **fields,
    )
    await api.json("PUT", "/v1/internal/node-sync", data=msgspec.json.encode(request))
    return timestamp(int(api.clock.wall() * 1000))


async def changes(api, query="", **options):
    """Return the changes on all pages."""
    found, cursor = [], ""
    while True:
        page = await api.json("GET", f"/v1/history?{query}&cursor={cursor}", **options)
        found += page["Changes"]
        if not (cursor := page["Cursor"]):
            return found


async def texts(api, query="", **options):
    return [each["Text"] for each in await changes(api, f"oldest&{query}", **options)]


@asynccontextmanager
async def blocked(recorder):
    """Hold the history's thread, as a disk that hangs does."""
    entered, released = threading.Event(), threading.Event()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(recorder.run(lambda _: (entered.set(), released.wait())))
        try:
            await eventually(entered.is_set)
            yield
        finally:
            released.set()


def on_disk(directory):
    """Return the bytes of all files of a history."""
    return b"".join(path.read_bytes() for path in directory.iterdir())
