"""Problems that a server or agent reports about its own host, for `status` and `doctor`."""

from typing import Final

from raftreg.client.api import RegistryClient
from raftreg.errors import RaftregError
from raftreg.problems.json import HOST_PROBLEMS_PATH, ProblemsJson

#: Codes of the problems that tell why there is no leader.
NO_LEADER: Final = ("no_leader", "servers_missing")
_ANSWER_S: Final = 3.0


async def host_report(client: RegistryClient) -> ProblemsJson | None:
    """Ask a process for its problems; None if it does not answer."""
    try:
        response = await client.request(
            "GET", HOST_PROBLEMS_PATH, deadline_s=min(client.timeout_s, _ANSWER_S)
        )
        found: ProblemsJson = response.json(ProblemsJson)
    except RaftregError:
        return None
    return found


def waits_for_servers(report: ProblemsJson) -> bool:
    """Return whether the caller's token is unknown on the host, and no server can confirm it."""
    return not report.complete and report.has("no_server", *NO_LEADER)
