"""Jobs for the load generator, and their results."""

from collections.abc import Sequence

import msgspec


class Job(msgspec.Struct, frozen=True, kw_only=True, tag="http"):
    """HTTP requests in a closed loop: each connection sends the next request after a complete
    response.

    Attributes:
        kind: Kind of requests, see `bench.generator.requests`. Kinds that begin with "fill" send
            each request once and end when all are answered.
        address: host:port.
        connections: Number of connections, and so of open requests.
        seconds: Length of the measurement.
        warmup_s: Length of the load before it, which is not counted.
        salt: Makes registrations, locks and new keys differ from those of an earlier run.
        keys: Number of keys that "fill" writes, and gets read.
        value_bytes: Length of written values.
        path: Target of the requests of kinds "path" and "traced".
        instances: Number of instances that "fill-service" and "fill-catalog" register.
        per_service: Number of instances of a service that "fill-catalog" registers.
        tokens: Secrets that the requests have in turn; none: requests without a token.
        session: Id of the session that takes the locks of kind "lock".
        etcd: Send the calls of `bench.generator.etcd_calls` instead, all on one connection.
        takes_turns: Alternate with another generator, see `bench.generator.bursts`.
    """

    kind: str
    address: str
    connections: int
    seconds: float = 3.0
    warmup_s: float = 0.5
    salt: str = ""
    keys: int = 10_000
    value_bytes: int = 200
    path: str = ""
    instances: int = 0
    per_service: int = 100
    tokens: tuple[str, ...] = ()
    session: str = ""
    etcd: bool = False
    takes_turns: bool = False


class PacedJob(msgspec.Struct, frozen=True, kw_only=True, tag="paced"):
    """HTTP requests at a fixed rate, in an open loop: each is sent at its time.

    Attributes:
        address: host:port.
        path: Target of the requests.
        per_s: Requests per second.
        connections: Number of connections, used in turn.
        seconds, warmup_s: See `Job`.
    """

    address: str
    path: str = "/"
    per_s: float = 200.0
    connections: int = 8
    seconds: float = 3.0
    warmup_s: float = 0.5


class DnsJob(msgspec.Struct, frozen=True, kw_only=True, tag="dns"):
    """DNS queries over UDP in a closed loop: each socket has one open query.

    Attributes:
        address: host:port.
        name: Name to query.
        rdtype: "A" or "SRV".
        sockets: Number of sockets, and so of open queries.
        seconds, warmup_s, takes_turns: See `Job`.
    """

    address: str
    name: str
    rdtype: str
    sockets: int = 32
    seconds: float = 3.0
    warmup_s: float = 0.5
    takes_turns: bool = False


class WatchJob(msgspec.Struct, frozen=True, kw_only=True, tag="watch"):
    """Blocking queries for one service or key, and changes of it.

    Attributes:
        address: host:port that the watchers query.
        path: Path of their queries: that of a key, or a lookup with a query string.
        change_address: host:port that gets the changes.
        watchers: Number of connections, each with one blocking query.
        rounds: Number of changes.
        settle_s: Time between the last watcher's query and the change.
        token: Secret of the watchers; "": they send none.
        takes_turns: See `Job`.
    """

    address: str
    path: str
    change_address: str
    watchers: int = 1000
    rounds: int = 10
    settle_s: float = 0.5
    token: str = ""
    takes_turns: bool = False


class Tally(msgspec.Struct, frozen=True, kw_only=True):
    """Result of requests or queries.

    Attributes:
        answers: Successful responses during the measurement: status 200, or DNS records.
        per_s: Successful responses per second.
        failures: Other responses by status; "closed" counts connections closed by the server,
            "lost" queries without a response within a second, "false" conditional writes whose
            condition did not hold.
        p50_ms, p99_ms, max_ms: Latency of the successful responses.
        seconds: Length of the measurement.
        answers_total: All responses, including those of the warm-up.
        generator_cpu_s: CPU time of the generator itself.
        failed_last_s: Time of the last failure, by `time.perf_counter`, which all processes of a
            host share; 0 without failures.
    """

    answers: int
    per_s: float
    failures: dict[str, int]
    p50_ms: float
    p99_ms: float
    max_ms: float
    seconds: float
    answers_total: int = 0
    generator_cpu_s: float = 0.0
    failed_last_s: float = 0.0


class WatchTally(msgspec.Struct, frozen=True, kw_only=True):
    """Times at which watchers were notified, counted from the change's request.

    Attributes:
        median_ms, last_ms: For each round, the time of the median watcher and of the last one.
        early: Responses without the change, which is legal; the watchers repeated the query.
        generator_cpu_s: CPU time of the generator itself.
    """

    median_ms: list[float]
    last_ms: list[float]
    early: int = 0
    generator_cpu_s: float = 0.0


AnyJob = Job | PacedJob | DnsJob | WatchJob


def percentile(ordered: Sequence[float], share: float) -> float:
    """Return the value below which a share of the values lies (nearest rank); 0.0 without values.

    Args:
        ordered: Values in ascending order.
        share: 0.5 for the median, 0.99 for the 99th percentile; 1.0 is the largest value.
    """
    if not ordered:
        return 0.0
    return ordered[min(len(ordered) - 1, int((len(ordered) - 1) * share + 0.5))]


def tally_of(
    latencies_s: Sequence[float],
    failures: dict[str, int],
    seconds: float,
    answers_total: int,
    generator_cpu_s: float,
) -> Tally:
    """Return the result of a measurement."""
    ordered = sorted(latencies_s)
    return Tally(
        answers=len(ordered),
        per_s=len(ordered) / seconds,
        failures=failures,
        p50_ms=percentile(ordered, 0.5) * 1000,
        p99_ms=percentile(ordered, 0.99) * 1000,
        max_ms=percentile(ordered, 1.0) * 1000,
        seconds=seconds,
        answers_total=answers_total,
        generator_cpu_s=generator_cpu_s,
    )
