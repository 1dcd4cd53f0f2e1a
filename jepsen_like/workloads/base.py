"""Interface of a workload: generates operations, invokes them, and names the checker of the
history.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable
from random import Random
from typing import Any, ClassVar

import msgspec

from jepsen_like.checkers.verdict import Checker
from jepsen_like.client import Client
from jepsen_like.history import Type


class Invocation(msgspec.Struct, frozen=True):
    """An operation to invoke.

    Attributes:
        f, key, value: As in `Event`.
        node: Server or agent to send it to; None: `invoke` chooses one.
        once: Never repeat it, not even as a final operation.
    """

    f: str
    key: str | None = None
    value: Any = None
    node: str | None = None
    once: bool = False


class Completion(msgspec.Struct, frozen=True):
    """Outcome of an operation.

    Attributes:
        type: OK, FAIL or INFO. A read without a response is FAIL: it had no effect.
        value: Result of a read; argument of a write.
        node: Server or agent that got the last request.
        raft_index: The registry's index in the response.
        error: Reason for an outcome other than OK.
    """

    type: Type
    value: Any = None
    node: str | None = None
    raft_index: int | None = None
    error: str | None = None


class Context(msgspec.Struct):
    """Everything that a worker needs to invoke operations.

    Attributes:
        client: Sends the requests.
        servers: Names of the servers.
        agents: Names of the agents; empty if the workload needs none.
        rng: Random generator of this worker.
        worker: Number of the worker, from 0; it stays when the process number changes.
        process: Current process number in the history.
        memory: State that the workload keeps for this worker, such as its session.
    """

    client: Client
    servers: tuple[str, ...]
    agents: tuple[str, ...]
    rng: Random
    worker: int
    process: int = 0
    memory: dict[str, Any] = {}


class Workload(ABC):
    """Generates and invokes operations. All workers share one object, which may keep common state.

    Class attributes:
        name: Name on the command line.
        agents: Number of agents that it needs.
        mesh: It needs the services of `jepsen_like.mesh` on the agents' hosts.
        east: It needs a second cluster, of the servers `EAST`.
        processes: It starts or needs real processes.
        timeout_s: Time limit of an operation, in seconds; then it is cancelled, as INFO.
        rules: Rights that it needs beside those for keys, services, hosts and sessions whose names
            begin with "jepsen".
        access_control: It is about access control, which must be on.
    """

    name: ClassVar[str]
    agents: ClassVar[int] = 0
    mesh: ClassVar[bool] = False
    east: ClassVar[bool] = False
    processes: ClassVar[bool] = False
    timeout_s: ClassVar[float] = 10.0
    rules: ClassVar[str] = ""
    access_control: ClassVar[bool] = False

    async def setup(self, context: Context) -> None:  # noqa: B027 - most need nothing
        """Write the data that the first operation needs; repeat until that succeeds.

        Called once, before any fault. The runner limits its time.
        """

    async def warm_up(self) -> None:  # noqa: B027 - most operations are short
        """Wait, for a limited time, until the load has reached the state that faults must meet."""

    @abstractmethod
    def next(self, context: Context) -> Invocation:
        """Return the next operation of a worker."""

    @abstractmethod
    async def invoke(self, context: Context, invocation: Invocation) -> Completion:
        """Invoke the operation once, at a server chosen with `context.rng`. Raise nothing but
        cancellation.
        """

    def final(self, context: Context) -> Iterable[Invocation]:
        """Return the operations to invoke after all faults were healed.

        One worker invokes them one after the other. Each is repeated until it is OK or the load's
        time limit (30 s) ends, except those with `once`. They are part of the history.
        """
        del context
        return ()

    @abstractmethod
    def checker(self) -> Checker:
        """Return the checker of the history."""
