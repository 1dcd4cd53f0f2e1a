"""Settings of the DNS interface."""

from typing import Annotated, Literal

import msgspec

from raftreg.config.fields import Count, Seconds, Ttl


class DnsSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of the DNS interface.

    Attributes:
        domain: Domain for which the registry is authoritative, without the final dot.
        alt_domain: A second domain with the same names. Responses use the domain of the query.
        datacenter: Internal: own datacenter; set from the settings of the process.
        node_ttl_s: TTL of the records of nodes.
        service_ttl_s: TTL of the records of services.
        service_ttl: TTL of single services, by name. `web-*` matches all names with this prefix,
            and the longest prefix wins; `*` matches all other names. In a file it is the table
            `[dns.service_ttl]`, in a variable `web=30,db-*=10`.
        soa_refresh_s: Refresh interval in the SOA record.
        soa_retry_s: Retry interval in the SOA record.
        soa_expire_s: Expiry time in the SOA record.
        soa_min_ttl_s: Minimum TTL in the SOA record: the time for which resolvers cache that a name
            does not exist.
        only_passing: Leave out instances with a warning, too. Critical instances are always left
            out.
        node_meta_txt: Add the metadata of nodes as TXT records to node lookups and SRV lookups.
        udp_answer_limit: Largest number of records in the answer to a UDP query without EDNS0.
        udp_bytes_max: Largest UDP response, even if the client accepts more.
        a_record_limit: Largest number of addresses in the answer to a service lookup; 0: no limit.
        enable_truncate: Set TC on UDP responses that were truncated, so that clients retry over
            TCP.
        disable_compression: Do not compress names.
        allow_stale: Answer from the local state. With `false` the leader confirms each response,
            and queries get SERVFAIL while there is no leader.
        max_stale_s: Greatest age of the local state. If the state is older, the leader must confirm
            the response, as without `allow_stale`.
        recursors: The same as `recursors` outside this table, which overrides it.
        recursor_strategy: Order in which recursors are tried: as listed, or random.
        recursor_timeout_s: Timeout for one recursor.
        recursions_max: Limit for queries that wait for recursors. More get SERVFAIL.
        tcp_connections_max: Limit for open TCP connections. A further one replaces the oldest.
        tcp_queries_max: Limit for unanswered queries of one connection. Further queries are not
            read until one is answered.
        tcp_idle_s: Time after which an idle TCP connection is closed.
    """

    domain: str = "consul"
    alt_domain: str = ""
    datacenter: str = "dc1"
    node_ttl_s: Ttl = 0
    service_ttl_s: Ttl = 0
    service_ttl: dict[str, Ttl] = {}
    soa_refresh_s: Ttl = 3600
    soa_retry_s: Ttl = 600
    soa_expire_s: Ttl = 86_400
    soa_min_ttl_s: Ttl = 0
    only_passing: bool = False
    node_meta_txt: bool = True
    udp_answer_limit: Count = 3
    udp_bytes_max: Annotated[int, msgspec.Meta(ge=512, le=65_467)] = 4_096
    a_record_limit: Annotated[int, msgspec.Meta(ge=0)] = 0
    enable_truncate: bool = False
    disable_compression: bool = False
    allow_stale: bool = True
    max_stale_s: Seconds = 315_360_000.0
    recursors: tuple[str, ...] = ()
    recursor_strategy: Literal["sequential", "random"] = "sequential"
    recursor_timeout_s: Seconds = 2.0
    recursions_max: Count = 512
    tcp_connections_max: Count = 256
    tcp_queries_max: Count = 64
    tcp_idle_s: Seconds = 10.0
