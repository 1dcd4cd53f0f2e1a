"""A registry state for tests, with short methods for common commands."""

from typing import Any

from raftreg.core import levels
from raftreg.core.apply import Applied, apply
from raftreg.core.commands import Command, KVOp, KVVerb, NodeSync, SessionCreate
from raftreg.core.results import Refused, Result
from raftreg.core.state import State
from raftreg.model import Check, Node, ServiceInstance, Session, Status


class Registry:
    """A state with its own cluster time."""

    def __init__(self, level: int = levels.NEWEST) -> None:
        self.state = State()
        self.state.level = level
        self.now_ms = 1_000

    def apply(self, command: Command) -> Applied:
        """Apply a command at the present cluster time."""
        return apply(self.state, command, self.now_ms)

    def run(self, command: Command) -> Result:
        """Apply a command and return its result."""
        return self.apply(command).result

    def refusal(self, command: Command) -> str:
        """Apply a command that must be refused, and return the error text."""
        applied = self.apply(command)
        assert isinstance(applied.result, Refused)
        assert applied.topics == ()
        assert applied.deltas == ()
        return applied.result.message

    def kv(self, verb: KVVerb, key: str, value: bytes = b"", **fields: Any) -> Result:
        """Run a KV operation and return its result."""
        return self.run(KVOp(verb=verb, key=key, value=value, **fields))

    def host(
        self, name: str = "n1", *services: ServiceInstance, checks: tuple[Check, ...] = ()
    ) -> None:
        """Register a host with services and checks, as its agent does."""
        node = Node(name=name, id=f"id-{name}", address="10.0.0.1")
        assert self.run(NodeSync(node=node, services=services, checks=checks)) is True

    def session(self, session_id: str = "s1", node: str = "n1", **fields: Any) -> None:
        """Create a session."""
        row = Session(id=session_id, node=node, **fields)
        assert self.run(SessionCreate(session=row)) == session_id


def web(node: str = "n1", service_id: str = "web-1", **fields: Any) -> ServiceInstance:
    """Return an instance of the service `web`."""
    return ServiceInstance(node=node, id=service_id, name="web", **fields)


def web_check(status: Status = Status.PASSING, **fields: Any) -> Check:
    """Return a check of the instance `web-1`."""
    return Check(node="n1", check_id="service:web-1", status=status, service_id="web-1", **fields)
