"""`DebugConfig` and `Stats` of `/v1/agent/self`, and the members of `/v1/agent/members`.

https://developer.hashicorp.com/consul/api-docs/agent#read-configuration defines no stable form for
the first two. These are the fields that clients read, if they have a meaning here.
"""

import os
import platform
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from raftreg.config import AgentSettings
from raftreg.config.addresses import join_host_port
from raftreg.core.access.records import Mode
from raftreg.core.catalog.table import Catalog
from raftreg.http.access.authorizer import Authorizer
from raftreg.model import KV_VALUE_BYTES_MAX, SERF_HEALTH, SERVER_SERVICE, Node, Status
from raftreg.version import CONSUL_API_VERSION, build

BUILD_DATE = "1970-01-01T00:00:01Z"  #: Consul's value for builds without a date
LAN_PORT = 8301
ALIVE, FAILED = 1, 4

Json = dict[str, Any]
Stats = dict[str, dict[str, str]]


def access_config(authorizer: Authorizer | None) -> dict[str, Any]:
    """Return the settings of access control, with Consul's names. Audit mode counts as enabled."""
    is_on = authorizer is not None and authorizer.is_on
    return {"ACLDefaultPolicy": _default_policy(authorizer), "ACLsEnabled": is_on}


def access_stats(authorizer: Authorizer | None) -> Stats:
    """Return the group `acl` of `Stats`, for `raftreg doctor`."""
    mode = Mode.OFF if authorizer is None else authorizer.mode
    denials = [] if authorizer is None else authorizer.denials.all()
    return {
        "acl": {
            "mode": mode.value,
            "default_policy": _default_policy(authorizer),
            "denials": str(sum(denial.times for denial in denials)),
        }
    }


def _default_policy(authorizer: Authorizer | None) -> str:
    if authorizer is None or not authorizer.is_on or authorizer.settings.allow_by_default:
        return "allow"
    return "deny"


def debug_config(settings: AgentSettings, node: Node) -> dict[str, Any]:
    """Return the present settings, with Consul's names and formats.

    Programs look for listeners here: Nomad reads `ConnectEnabled`, `GRPCPort` and `DNSAddrs`,
    others join agents at `SerfAdvertiseAddrLAN`. Port -1 means that there is no such listener.
    """
    dns, serf = settings.dns, join_host_port(node.address, LAN_PORT)
    unix = [f"unix://{path}"] if (path := settings.http.unix_socket) else []
    return {
        "ACLDatacenter": settings.datacenter,
        "AdvertiseAddrLAN": node.address,
        "AdvertiseAddrWAN": settings.advertise_wan or node.address,
        "BindAddr": settings.bind,
        "ClientAddrs": [settings.client],
        "ConnectEnabled": True,
        "DNSAddrs": _listeners(("tcp", "udp"), settings.dns_hosts, settings.dns_port),
        "DNSAllowStale": dns.allow_stale,
        "DNSAltDomain": dns.alt_domain and f"{dns.alt_domain}.",
        "DNSDomain": f"{dns.domain}.",
        "DNSEnableTruncate": dns.enable_truncate,
        "DNSOnlyPassing": dns.only_passing,
        "DNSPort": settings.dns_port or -1,
        "DNSRecursors": list(dns.recursors),
        "DNSUDPAnswerLimit": dns.udp_answer_limit,
        "DataDir": settings.data_dir,
        "Datacenter": settings.datacenter,
        "EnableDebug": False,  # `consul debug` refuses agents without this field
        "EnableLocalScriptChecks": settings.runs_programs,
        "EnableRemoteScriptChecks": settings.enable_script_checks,
        "GRPCAddrs": [],
        "GRPCPort": -1,
        "HTTPAddrs": _listeners(("tcp",), settings.http_hosts, settings.http_port) + unix,
        "HTTPPort": settings.http_port,
        "HTTPSAddrs": _listeners(("tcp",), settings.https_hosts, settings.https_port),
        "HTTPSPort": settings.https_port,
        "KVMaxValueSize": KV_VALUE_BYTES_MAX,
        "NodeID": node.id,
        "NodeMeta": dict(node.meta),
        "NodeName": node.name,
        "PrimaryDatacenter": settings.datacenter,
        "Revision": "",
        "SegmentName": "",
        "SerfAdvertiseAddrLAN": f"tcp://{serf}",
        "SerfBindAddrLAN": f"tcp://{serf}",
        "SerfPortLAN": LAN_PORT,
        "ServerMode": settings.server,
        "ServerPort": settings.raft_port,
        "TaggedAddresses": dict(node.tagged_addresses),
        "Version": CONSUL_API_VERSION,
        "VersionPrerelease": "",
    }


def _listeners(protocols: Iterable[str], hosts: Iterable[str], port: int) -> list[str]:
    """Return the URLs of a port's listeners; none if the port is 0 or -1."""
    if port <= 0:
        return []
    return [
        f"{protocol}://{join_host_port(host, port)}" for host in hosts for protocol in protocols
    ]


def program_stats() -> Stats:
    """Return the groups `build`, `raftreg` and `runtime` of `Stats`."""
    return {
        "build": {"prerelease": "", "revision": "", "version": CONSUL_API_VERSION},
        "raftreg": {"version": build()},
        "runtime": {
            "arch": platform.machine(),
            "cpu_count": str(os.cpu_count() or 1),
            "os": platform.system().lower(),
            "version": f"python{platform.python_version()}",
        },
    }


def member_stats(members: Iterable[Mapping[str, Any]]) -> Stats:
    """Return the groups `serf_lan` and `consul` of `Stats`.

    There is no gossip: the members of `serf_lan` are counted by their leases. On a server, its own
    group `consul` replaces this one.
    """
    rows = list(members)
    statuses = Counter(row["Status"] for row in rows)
    servers = sum(row["Tags"]["role"] == "consul" for row in rows)
    return {
        "consul": {"server": "false", "known_servers": str(servers)},
        "serf_lan": {
            "encrypted": "false",
            "failed": str(statuses[FAILED]),
            "left": "0",
            "members": str(sum(statuses.values())),
        },
    }


def members(catalog: Catalog) -> Iterator[Json | None]:
    """Yield the members; None is a step without one. The catalog may change meanwhile.

    A host is a server if it runs the servers' own service.
    """
    servers = reversed(catalog.instances(SERVER_SERVICE))
    ports = {row.node: row.port for row in servers if row.name == SERVER_SERVICE}
    for node in [each for each in catalog.nodes.values() if catalog.check_count(each.name, "")]:
        if (health := catalog.check(node.name, SERF_HEALTH)) is None:
            yield None
        else:
            alive = health.status is not Status.CRITICAL
            yield member_json(node, raft_port=ports.get(node.name, 0), alive=alive)


def member_json(node: Node, *, raft_port: int, alive: bool) -> Json:
    """Build the JSON object of a member.

    Args:
        node: Catalog entry of the host.
        raft_port: Port of its Raft listener; 0 if it is no server.
        alive: True if its lease is held.
    """
    tags = {
        "role": "consul" if raft_port else "node",
        "dc": node.datacenter,
        "id": node.id,
        "build": f"{CONSUL_API_VERSION}:",  # version:revision
        "vsn": "2",
        "vsn_min": "2",
        "vsn_max": "3",
        "segment": "",
        "acls": "0",
    }
    if raft_port:
        tags |= {"port": str(raft_port), "raft_vsn": "3", "wan_join_port": str(raft_port)}
    return {
        "Name": node.name,
        "Addr": node.address,
        "Port": LAN_PORT,
        "Tags": tags,
        "Status": ALIVE if alive else FAILED,
        "ProtocolMin": 1,
        "ProtocolMax": 5,
        "ProtocolCur": 2,
        "DelegateMin": 2,
        "DelegateMax": 5,
        "DelegateCur": 4,
    }
