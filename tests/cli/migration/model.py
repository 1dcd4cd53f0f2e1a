"""A catalog in memory with the rules of /v1/txn that both registries share."""

import copy
import json
from typing import Any

Row = dict[str, Any]


class Registry:
    """Nodes with services and checks, written by transactions and listed as JSON.

    Args:
        is_consul: Its transactions drop the tagged addresses of services. Its lists are those of
            Consul 1.16 and newer: nodes with the address of an agent have the agent's version, and
            nodes of other clusters follow.
    """

    def __init__(self, *, is_consul: bool = False) -> None:
        self._is_consul = is_consul
        self.nodes: dict[str, Row] = {}

    def put(self, node: str, services: list[Row], *, status: str = "passing") -> None:
        """Register a host as its agent does, with a check for each service."""
        alive = {"CheckID": "serfHealth", "Name": "Serf", "Status": "passing"}
        checks = [
            {"CheckID": f"of-{row['ID']}", "Status": status, "ServiceID": row["ID"]}
            for row in services
        ]
        self.nodes[node] = {
            "Node": node,
            "Address": "10.0.0.1",
            "Meta": None,
            "Services": {row["ID"]: row for row in services},
            "Checks": {check["CheckID"]: check for check in (alive, *checks)},
        }

    def listed(self) -> list[Row]:
        """Return the nodes as /v1/internal/ui/nodes does."""
        found = [
            {
                **node,
                "Services": list(node["Services"].values()),
                "Checks": list(node["Checks"].values()),
            }
            for node in copy.deepcopy(self.nodes).values()
        ]
        return self._of_consul(found) if self._is_consul else found

    def _of_consul(self, nodes: list[Row]) -> list[Row]:
        """Add what only Consul lists."""
        agents = {
            node["Address"] for node in nodes if "serfHealth" in self.nodes[node["Node"]]["Checks"]
        }
        for node in nodes:
            if node["Address"] in agents:
                node["Meta"] = {**(node["Meta"] or {}), "consul-version": "1.20.1"}
        of_peer = {"Service": "elsewhere", "ID": "elsewhere", "Port": 1}
        return [
            *nodes,
            *({**node, "PeerName": "other", "Services": [of_peer], "Checks": []} for node in nodes),
        ]

    def run(self, operations: tuple[Row, ...]) -> bool:
        """Run a transaction; return False, without an effect, if an operation fails."""
        assert len(operations) <= 64
        assert len(json.dumps(operations)) <= 512 * 1024
        before = copy.deepcopy(self.nodes)
        try:
            for operation in operations:
                [(kind, fields)] = operation.items()
                getattr(self, f"_{kind.lower()}")(fields["Verb"], copy.deepcopy(fields))
        except LookupError:
            self.nodes = before
            return False
        return True

    def _node(self, verb: str, fields: Row) -> None:
        row = fields["Node"]
        name = row["Node"]
        if verb == "delete":
            self.nodes.pop(name, None)
            return
        if verb == "cas" and name in self.nodes:
            raise LookupError(name)
        old = self.nodes.get(name, {"Services": {}, "Checks": {}})
        self.nodes[name] = {**row, "Services": old["Services"], "Checks": old["Checks"]}

    def _service(self, verb: str, fields: Row) -> None:
        node, row = self.nodes[fields["Node"]], fields["Service"]
        if verb == "set":
            kept = {**row, "TaggedAddresses": {}} if self._is_consul else row
            node["Services"][row["ID"]] = kept
            return
        node["Services"].pop(row["ID"], None)
        node["Checks"] = {k: c for k, c in node["Checks"].items() if c["ServiceID"] != row["ID"]}

    def _check(self, verb: str, fields: Row) -> None:
        row = fields["Check"]
        node = self.nodes[row.pop("Node")]
        checks = node["Checks"]
        if verb == "get":
            checks[row["CheckID"]]
        elif verb == "delete":
            checks.pop(row["CheckID"], None)
        else:
            if row["ServiceID"] and row["ServiceID"] not in node["Services"]:
                raise LookupError(row["ServiceID"])
            checks[row["CheckID"]] = row
