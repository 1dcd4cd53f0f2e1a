"""The most expensive inputs of all routes. A test fails for a route that has none."""

from bench.holds.inputs import access, agent, catalog, history, keys, limits, mesh, operator
from bench.holds.inputs.variants import streamed
from bench.holds.request import Request
from bench.holds.store import Size


def inputs(size: Size) -> list[Request]:
    """Return the inputs in the order of sending.

    Removals follow the reads of their rows. The agent's inputs are last, since the proxies that
    they add make work for it at each later change.
    """
    tables = (keys, history, catalog, limits, mesh, access, operator)
    deregister = "PUT /v1/catalog/deregister"
    watched = streamed("GET /v1/kv/app/?recurse")
    return [
        *(each for table in tables for each in table.inputs(size)),
        Request(deregister, {"Node": "locker"}, f"{size.sessions} sessions with a lock"),
        Request("DELETE /v1/kv/app/?recurse", about="with an event stream", before=[watched]),
        Request("DELETE /v1/acl/role/{role-0}", about="of all tokens"),
        Request("DELETE /v1/acl/policy/{policy-0}"),
        *agent.inputs(size),
        Request(deregister, {"Node": "agent-1"}, "the agent's node"),
    ]
