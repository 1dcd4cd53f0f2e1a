"""DNS answers of an agent are those of the real Consul."""

from typing import Any

import dns.flags
import dns.message
import dns.query
import dns.rcode
import dns.rdatatype
import msgspec

from tests.compat.sides import Side

_PORT = 8600
_ANSWER_S_MAX = 10.0

REGISTERED = (
    {
        "Node": "db-host",
        "Address": "10.2.2.2",
        "NodeMeta": {"os": "linux", "rfc1035-k": "v"},
        "Service": {"ID": "db-1", "Service": "db", "Tags": ["primary"], "Port": 5432},
    },
    {
        "Node": "db-other",
        "Address": "10.3.3.3",
        "Service": {"ID": "db-2", "Service": "db", "Address": "10.3.3.4", "Port": 5433},
    },
    {
        "Node": "db-ill",
        "Address": "10.4.4.4",
        "Service": {"ID": "db-3", "Service": "db", "Port": 5434},
        "Check": {"CheckID": "c", "Name": "c", "Status": "critical", "ServiceID": "db-3"},
    },
    {
        "Node": "Mixed-Host",
        "Address": "10.5.5.5",
        "Service": {"ID": "mixed", "Service": "Mixed", "Tags": ["Blue"], "Port": 5},
    },
    {
        "Node": "six",
        "Address": "2001:db8::6",
        "Service": {"ID": "six", "Service": "six", "Port": 6},
    },
)
#: By name and type: why answers differ, "" where they don't.
QUERIES = {
    "db.service.consul A": "",
    "DB.Service.Consul A": "",
    "db.service.dc1.consul A": "",
    "db.service.other.consul A": "",
    "primary.db.service.consul A": "",
    "none.db.service.consul A": "",
    "db.service.consul SRV": "",
    "_db._tcp.service.consul SRV": "",
    "_db._primary.service.consul SRV": "",
    "db.service.consul ANY": "",
    "db.service.consul AAAA": "",
    "six.service.consul AAAA": "",
    "six.service.consul A": "",
    "none.service.consul A": "",
    "mixed.service.consul A": "",
    "MIXED.service.consul SRV": "",
    "blue.mixed.service.consul A": "",
    "mixed-host.node.consul A": "",
    "db-host.node.consul A": "",
    "db-host.node.dc1.consul A": "",
    "db-host.node.consul TXT": "",
    "db-host.node.consul ANY": "",
    "db-host.node.consul AAAA": "an SOA where there is no data (RFC 2308)",
    "none.node.consul A": "",
    "0a020202.addr.consul A": "",
    "0a020202.addr.dc1.consul A": "",
    "none.query.consul A": "",
    "consul. SOA": "",
    "consul. NS": "",
    "consul.service.consul A": "",
    "2.2.2.10.in-addr.arpa PTR": "",
    "4.3.3.10.in-addr.arpa PTR": "",
    "9.9.9.10.in-addr.arpa PTR": "NXDOMAIN; Consul fails without recursors",
    "example.org A": "",
}


def test_dns_answers_are_the_same(sides: tuple[Side, Side]) -> None:
    """Code, flags and records, in whatever order."""
    for side in sides:
        for body in REGISTERED:
            assert (
                side.request("PUT", "/v1/catalog/register", msgspec.json.encode(body)).status == 200
            )
    found = []
    for query, reason in QUERIES.items():
        real, ours = (_asked(side, *query.split(" ")) for side in sides)
        if (real == ours) is bool(reason):
            found.append(f"{query} ({reason})\n    consul:  {real}\n    raftreg: {ours}")
    assert not found, "\n".join(found)


def _asked(side: Side, name: str, kind: str) -> dict[str, Any]:
    query = dns.message.make_query(name, kind, use_edns=0, payload=4096)
    answer = dns.query.udp(query, side.host, _ANSWER_S_MAX, _PORT)
    sections = {"answer": answer.answer, "authority": answer.authority, "extra": answer.additional}
    return {
        "code": dns.rcode.to_text(answer.rcode()),
        "flags": dns.flags.to_text(answer.flags),
        **{title: _records(side, section) for title, section in sections.items()},
    }


def _records(side: Side, section: list[Any]) -> list[str]:
    """Return a text for each record; of SOA only the type, as it contains the time."""
    own_hex = "".join(f"{int(part):02x}" for part in side.host.split("."))
    return sorted(
        dns.rdatatype.to_text(rrset.rdtype)
        if rrset.rdtype == dns.rdatatype.SOA
        else f"{rrset.name} {rrset.ttl} {dns.rdatatype.to_text(rrset.rdtype)} {record}".replace(
            side.host, "<host>"
        ).replace(own_hex, "<hex>")
        for rrset in section
        for record in rrset
    )
