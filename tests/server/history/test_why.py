from raftreg.core.commands import SetLiveness
from raftreg.model import ServiceInstance, Status
from raftreg.schema.catalog.node_sync import RowCause
from tests.server.history.rig import sync


async def why(api):
    found = await api.json("GET", "/v1/history/why/web")
    return {
        row["Node"]: (
            row["State"],
            *(
                (each["Text"], each["Time"], (each["By"] or {}).get("Text"))
                for each in row["Reasons"]
            ),
        )
        for row in found["Instances"]
    }


async def test_each_reason_has_its_time_and_actor(api):
    await sync(api, "n1", {"check_id": "http", "status": Status.PASSING})
    failed = await sync(api, "n2", {"check_id": "http", "output": "timeout"})
    await sync(api, "n2", {"check_id": "http", "output": "connection\nrefused"})
    mode = {"check_id": "_service_maintenance:web", "notes": "kernel"}
    began = await sync(api, "n3", mode, causes={"": RowCause(accessor="abc")})
    died = await sync(api, "n4")
    await api.server.write(SetLiveness(node="n4", alive=False))
    await sync(api, "n5")
    causes = {"service web": RowCause(cause="shutdown")}
    left = await sync(api, "n5", services=(), full=True, causes=causes)
    assert await why(api) == {
        "n1": ("in",),
        "n2": ("out", ('check "http": connection refused', failed, None)),
        "n3": ("out", ('maintenance "kernel"', began, "token abc (reported by n3)")),
        "n4": ("out", ("the host's lease expired", died, None)),
        "n5": ("removed", ("deregistered (the agent stopped)", left, "shutdown (reported by n5)")),
    }
    api.advance(86_401)
    assert "n5" not in await why(api)


async def test_reasons_need_no_history(timed):
    await sync(timed, "n1", {"check_id": "load", "status": Status.WARNING})
    await sync(timed, "n2")
    proxy = {"DestinationServiceName": "web"}
    sidecar = ServiceInstance(
        node="n2", id="p", name="p", kind="connect-proxy", proxy=proxy, port=1
    )
    await sync(timed, "n2", {"check_id": "port", "service_id": "p"}, services=(sidecar,))
    assert await why(timed) == {
        "n1": ("warning", ('check "load" warns', None, None)),
        "n2": ("no-mesh", ('the sidecar\'s check "port"', None, None)),
    }
    assert "history is off" in (await timed.json("GET", "/v1/history/why/web"))["Problem"]
