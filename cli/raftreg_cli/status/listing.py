"""Reads the cluster's list of problems, for `status`, `doctor` and `why`."""

from typing import Final

from raftreg.client.api import RegistryClient
from raftreg.errors import RaftregError
from raftreg.problems.json import PROBLEMS_PATH, ProblemListJson

_ANSWER_S: Final = 3.0


async def read_problems(client: RegistryClient, subject: str = "") -> ProblemListJson | None:
    """Return the list, or that of one subject. None without a leader.

    Raises:
        RaftregError: The list exists, but did not arrive in time.
    """
    deadline_s = min(client.timeout_s, _ANSWER_S)
    if not (await client.request("GET", "/v1/status/leader", deadline_s=deadline_s)).json():
        return None
    params = {"subject": subject or None}
    response = await client.request("GET", PROBLEMS_PATH, params=params, deadline_s=deadline_s)
    found: ProblemListJson = response.json(ProblemListJson)
    return found


async def cluster_problems(client: RegistryClient, subject: str = "") -> ProblemListJson | None:
    """Return the same as `read_problems`, and None after an error."""
    try:
        return await read_problems(client, subject)
    except RaftregError:
        return None
