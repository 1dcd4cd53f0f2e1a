"""Limits on what clients and instances may use of a proxy."""

import msgspec


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """Limits on heads, bodies, times and connections.

    Attributes:
        line_bytes_max: Length of a request line.
        head_bytes_max: Length of a head, first line included.
        fields_max: Number of header fields in a head.
        body_bytes_max: Length of a request body; 0 for no limit.
        head_s: Time for a complete request head, from its first byte. A new connection that sends
            nothing is closed after the same time.
        stall_s: Longest pause while a request body arrives.
        idle_s: A client connection without a request is closed after this time.
        edge_idle_s: The same at an edge. A request can meet a closing connection unless the front
            proxy closes first, and Google's load balancers always wait for 600 s.
        linger_s: Longest pause of a client that still sends after its last response.
        connections_max: Client connections on all listeners together, without tunnels. A further
            one replaces the longest idle ones; if none is idle, it gets a 503.
        pool_idle_max: Idle connections per instance.
        pool_idle_s: An idle connection to an instance is closed after this time.
        upstream_wait_s: Time for which a request waits for an upstream that is being discovered.
    """

    line_bytes_max: int = 16 * 1024
    head_bytes_max: int = 64 * 1024
    fields_max: int = 100
    body_bytes_max: int = 0
    head_s: float = 10.0
    stall_s: float = 30.0
    idle_s: float = 75.0
    edge_idle_s: float = 620.0
    linger_s: float = 2.0
    connections_max: int = 10_000
    pool_idle_max: int = 256
    pool_idle_s: float = 60.0
    upstream_wait_s: float = 2.0
