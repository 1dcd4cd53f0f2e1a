"""Problems that a server or agent reports about its own host, for `status` and `doctor`."""

from typing import Final

import msgspec

from raftreg.client.api import RegistryClient
from raftreg.errors import RaftregError

#: Codes of the problems that tell why there is no leader.
NO_LEADER: Final = ("no_leader", "servers_missing")
_ANSWER_S: Final = 3.0


class HostProblem(msgspec.Struct, frozen=True, rename="pascal"):
    """A lasting fault of a host; see `raftreg.problems.Problem`."""

    code: str
    fact: str
    remedy: str = ""
    warning: bool = False

    def __str__(self) -> str:
        return f"{self.fact} {self.remedy}".rstrip()


class HostReport(msgspec.Struct, frozen=True, rename="pascal"):
    """Response of `/v1/agent/problems`. Unless it is `complete`, some kinds are left out."""

    node: str
    server: bool
    complete: bool
    problems: tuple[HostProblem, ...]

    @property
    def waits_for_servers(self) -> bool:
        """True if the caller's token is unknown here, and no server can confirm it."""
        return not self.complete and self.has("no_server", *NO_LEADER)

    def has(self, *codes: str) -> bool:
        """Return whether there is a problem with one of these codes."""
        return any(problem.code in codes for problem in self.problems)


async def host_report(client: RegistryClient) -> HostReport | None:
    """Ask a process for its problems; None if it does not answer."""
    try:
        response = await client.request(
            "GET", "/v1/agent/problems", deadline_s=min(client.timeout_s, _ANSWER_S)
        )
        found: HostReport = response.json(HostReport)
    except RaftregError:
        return None
    return found
