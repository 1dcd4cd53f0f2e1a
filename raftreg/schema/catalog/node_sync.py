"""Request and response of `PUT /v1/internal/node-sync`, by which agents register.

The request is the command of the log with more fields, such as the tokens of its rows.
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from raftreg.core.commands import NodeSync
from raftreg.model import (
    META_KEY_CHARS_MAX,
    META_VALUE_CHARS_MAX,
    SERVICE_MAINTENANCE_PREFIX,
    Check,
    ServiceInstance,
)
from raftreg.schema.catalog.service_definition import check_instance
from raftreg.schema.fields import meta_of, name_of, refuse_long_list

#: Query parameter of a sync that reports a failure. An overloaded server prefers such a sync.
FAILURE: Final = "failure"
#: Header with the cause of a write that is no sync, such as "shutdown" for an agent that leaves.
CAUSE_HEADER: Final = "X-Raftreg-Cause"


class RowCause(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Reason for the change of a row, as the agent reports it for the history.

    Attributes:
        accessor: Token of the request that made the change; "" if there was none.
        cause: A few words for any other reason, such as "shutdown".
    """

    accessor: str = ""
    cause: str = ""


class NodeSyncRequest(NodeSync, frozen=True, kw_only=True, omit_defaults=True, tag="node-sync"):
    """A sync with the tokens of its rows. Only `command` may be written to the log.

    Attributes:
        tokens: Secrets by `service_key` or `check_key`. Agents always send the field, since a
            server of 0.5 otherwise refuses the whole sync for one row.
        whole: Agents send True, and only servers of 0.5 read it: with a row, refuse all changes of
            its instance and of that instance's checks.
        causes: Reasons by `service_key` or `check_key`. A check that comes or goes with its
            instance needs none. The key "" stands for all other rows.
    """

    tokens: Mapping[str, str] | None = None
    whole: bool = False
    causes: Mapping[str, RowCause] = {}

    def __repr__(self) -> str:
        """Return no token: a traceback with local variables may be logged."""
        return f"NodeSyncRequest({self._without_tokens()!r})"

    def command(self) -> NodeSync:
        """Return the command without the tokens.

        Raises:
            InvalidRequest: A row has a form that `/v1/catalog/register` refuses.
            TooLarge: There are too many rows.
        """
        refuse_long_list("instances and checks", len(self.services) + len(self.checks))
        name_of(self.node.name, "node name")
        name_of(self.node.address, "address")
        for key, value in self.node.meta.items():
            # Any characters, as in the settings of an agent.
            if len(key) > META_KEY_CHARS_MAX or len(value) > META_VALUE_CHARS_MAX:
                meta_of({key: value}, "Node")
        for service in self.services:
            check_instance(service)
        for check in self.checks:
            name_of(check.check_id.removeprefix(SERVICE_MAINTENANCE_PREFIX), "check ID")
            name_of(check.name, "check name")
        return self._without_tokens()

    def _without_tokens(self) -> NodeSync:
        return NodeSync(**{name: getattr(self, name) for name in NodeSync.__struct_fields__})


class RefusedRow(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A row that was not written, since a permission is missing.

    Attributes:
        key: `service_key` or `check_key` of the row.
        reason: Names token and permission.
        rule: Rule that would allow it, in HCL.
        service, check: The row that the registry has instead; both None if it has none.
    """

    key: str
    reason: str
    rule: str = ""
    service: ServiceInstance | None = None
    check: Check | None = None


class NodeSyncReply(msgspec.Struct, frozen=True):
    """The response if rows were refused; otherwise it is `true`."""

    refused: tuple[RefusedRow, ...] = ()


def service_key(service_id: str) -> str:
    """Return the key of an instance among the rows of a host."""
    return "service " + service_id


def check_key(check_id: str) -> str:
    """Return the key of a check among the rows of a host."""
    return "check " + check_id
