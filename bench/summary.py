"""The short table of docs/internals/performance.md: the main rows, beside their peers."""

import statistics
from typing import Final

from bench.report import Report, Row, number

_WAYS: Final = {
    "Through an agent": "through an agent",
    "With TLS and tokens": "through an agent, TLS and tokens",
}
_FORWARDED: Final = {
    "one key read": "read, idle, {}",
    "one key write": "write, idle, {}",
    "key reads, 32 connections": "key reads {}, 32 connections",
    "key writes, 32 connections": "key writes {}, 32 connections",
    "the agent's CPU time for such a read": "agent's CPU time: key reads {}, 32 connections",
    "the same for a lookup of 10 instances": (
        "agent's CPU time: health of 10 instances {}, 1 connections"
    ),
    "check-and-set": "check-and-set {}, 16 connections",
    "locks acquired or released": "locks {}, 16 connections",
    "transactions of 10 keys": "transactions of 10 keys {}, 16 connections",
    "lists of 1,000 keys": "lists of 1,000 keys {}, 4 connections",
    "a change reaches the last of 1,000 watchers of a key": (
        "change of a key to the last of 1,000 watchers, {}"
    ),
}
#: Text in the table, and the name of its row in the report.
BESIDE_CONSUL: Final = {
    "Lookup of 100 healthy instances, at a server": (
        "health of 100 instances, server, 16 connections"
    ),
    "The same from an agent's cache": "health of 100 instances, agent, cached, 16 connections",
    "DNS lookup of 10 instances, at an agent": "DNS A, 10 instances, agent",
    "A change reaches the last of 1,000 watchers at an agent": (
        "change to the last of 1,000 watchers, through an agent"
    ),
    "Registrations at an agent": "registrations through an agent, 64 connections",
    "Key writes, 1 connection": "KV puts of 200 B, 1 connections",
    "Key writes, 16 connections": "KV puts of 200 B, 16 connections",
    "Key writes, 64 connections": "KV puts of 200 B, 64 connections",
    "One write on an idle cluster": "write, idle, at the leader",
    "Linearizable key reads, 64 connections": "KV gets, consistent, 64 connections",
    "One linearizable read on an idle cluster": "consistent read, idle, at the leader",
    "Check-and-set": "check-and-set at the leader, 16 connections",
    "Locks acquired or released": "locks at the leader, 16 connections",
    "Transactions of 10 keys": "transactions of 10 keys at the leader, 16 connections",
    "Lists of 1,000 keys": "lists of 1,000 keys at the leader, 4 connections",
    "Writes and such lists in turn": (
        "writes and lists of 1,000 keys in turn at the leader, 4 connections"
    ),
    "Write outage when the leader is killed": "leader killed with -9 to the next accepted write",
    "Write outage when the leader falls silent": (
        "leader silent (SIGSTOP) to the next accepted write"
    ),
    "A dead host leaves discovery": "host killed to gone from passing",
    "Restart of all servers with 100,000 keys": "the same with 100,000 keys, after kill -9",
    "Memory of the leader with 100,000 instances": "memory with 100,000 instances, leader",
    "Memory of an agent with 100,000 instances": "memory with 100,000 instances, agent",
    **{
        f"{heading}: {text}": name.format(how)
        for heading, how in _WAYS.items()
        for text, name in _FORWARDED.items()
    },
}
#: Column, and the start of the names of its rows, which end with the name of a proxy.
BESIDE_PROXIES: Final = {
    "requests/s": "1 KiB responses, 64 connections, each in a trace of its own, ",
    "CPU time per request, µs": "CPU time per response, each in a trace of its own, ",
    "added latency, ms": "latency added at 200 requests/s, ",
}


def summary(report: Report) -> str:
    """Return the medians as two Markdown tables. Rows that were not measured are left out."""
    rows = {row.name: row for row in report.rows}
    peers = f"{report.consul or 'Consul'} | {report.etcd or 'etcd'}"
    lines = [f"| | raftreg | {peers} |", "|---|---:|---:|---:|"]
    for text, name in BESIDE_CONSUL.items():
        if row := rows.get(name):
            systems = (row.samples, row.consul_samples, row.etcd_samples)
            lines.append(f"| {text} | {' | '.join(_figure(row, each) for each in systems)} |")
    lines += ["", f"| proxy | {' | '.join(BESIDE_PROXIES)} |", "|---|---:|---:|---:|"]
    last = [*BESIDE_PROXIES.values()][-1]  # its rows are those of the proxies alone
    for proxy in (name.removeprefix(last) for name in rows if name.startswith(last)):
        cells = (number(rows[start + proxy].median) for start in BESIDE_PROXIES.values())
        lines.append(f"| {proxy} | {' | '.join(cells)} |")
    return "\n".join(lines) + "\n"


def _figure(row: Row, samples: list[float]) -> str:
    if not samples:
        return ""
    return f"{number(statistics.median(samples))} {row.unit}".replace(" /", "/")
