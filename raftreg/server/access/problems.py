"""Problems of policies, of joined hosts, and of invitations. Pure."""

import shlex
from bisect import bisect
from collections.abc import Callable
from typing import Final

from raftreg.core.access.host_tokens import accessors_of, person_accessor, server_of
from raftreg.core.access.invitations import Invitation, Standing
from raftreg.core.access.rules import parse_rules
from raftreg.core.access.writes import TOKENS_MAX, token_room
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import fold
from raftreg.core.dates import DAY_MS
from raftreg.errors import InvalidRequest
from raftreg.model import SERF_HEALTH, Status
from raftreg.problems import SETTLE_S, Found, Problem
from raftreg.problems.thresholds import expiry, is_near, notice_for
from raftreg.raft.api import ReplicaStatus
from raftreg.server.cluster.server_list import listed_servers
from raftreg.server.problems.rule import Moment

#: An invitation that lasts longer is taken to be in an image or a script.
_SHORT_MS: Final = 24 * 3_600_000
#: So many hosts that have been absent for the first of `_ABSENCES_MS` are reported.
ABSENT_HOSTS_MIN: Final = 1_000
#: Times for the remedy. The shorter ones count only when the table of tokens is nearly full.
_ABSENCES_MS: Final = {"30d": 30 * DAY_MS, "7d": 7 * DAY_MS, "1d": DAY_MS, "1h": DAY_MS // 24}
#: Time for a server that has joined to start.
START_S: Final = 600.0
#: Time after which the token of a person counts as unused.
UNUSED_MS: Final = 90 * DAY_MS
_ACL: Final = (("acl", ""),)


class IgnoredRules:
    """Finds the stored policies that a write would refuse. It reads each text once."""

    def __init__(self) -> None:
        #: Result of `_fault_of` for the texts of the last run.
        self._faults: dict[str, str] = {}

    def problems(self, now: Moment) -> Found:
        """Yield a problem for each such policy."""
        known, self._faults = self._faults, {}
        for row in now.state.acl.written_policies():
            yield None
            fault = known[row.rules] if row.rules in known else _fault_of(row.rules)
            self._faults[row.rules] = fault
            if fault:
                yield Problem(
                    "restriction_ignored",
                    f"The policy {row.name} may allow more than it names. {fault}.",
                    f"Correct it: `sudo raftreg acl policy update {row.name} --rules @FILE`.",
                    subject=f"policy {row.name}",
                    reads=_ACL,
                )


def _fault_of(rules: str) -> str:
    try:
        parse_rules(rules, is_new=True)
    except InvalidRequest as error:
        return error.message
    return ""


def lost_tokens(now: Moment) -> Found:
    """Find joined hosts that are silent and have lost their token, so that they can't report."""
    catalog, tokens = now.state.catalog, now.state.acl.tokens
    for name in catalog.nodes if tokens and catalog.count_by_state(Status.CRITICAL) else ():
        yield None
        if (lease := catalog.check(name, SERF_HEALTH)) and lease.status is Status.CRITICAL:
            own, lookup = accessors_of(name)
            if own not in tokens and lookup in tokens:
                yield Problem(
                    "token_refused",
                    f"The token of host {name} was deleted, so the servers refuse its agent.",
                    "Run `sudo raftreg invite --may-replace` on a server, and its `join` line on "
                    "that host.",
                    subject=f"host {name}",
                    reads=(*_ACL, ("node", name)),
                )


def former_servers(status: Callable[[], ReplicaStatus], now: Moment) -> Found:
    """Find the tokens of servers that are neither members of Raft nor alive."""
    members, catalog = {fold(server.name) for server in status().servers}, now.state.catalog
    for token in list(now.state.acl.tokens.values()):
        yield None
        if (name := server_of(token)) and fold(name) not in members:
            lease = catalog.check(name, SERF_HEALTH)
            if lease is None or lease.status is Status.CRITICAL:
                yield Problem(
                    "server_token_left",
                    f"{name} is no member of the cluster, but its token still has all rights.",
                    f"Start it, or run `sudo raftreg forget {shlex.quote(name)}`.",
                    warning=True,
                    subject=f"server {name}",
                    reads=_ACL,
                    after_s=START_S,
                )


def absent_hosts(cluster_time_ms: Callable[[], int], now: Moment) -> Found:
    """Find that many joined hosts have vanished, and the longest time that removes many of them."""
    starts_ms = sorted(now.state.absent_since.values())
    for text, absent_ms in _ABSENCES_MS.items():
        if (count := bisect(starts_ms, cluster_time_ms() - absent_ms)) >= ABSENT_HOSTS_MIN:
            yield Problem(
                "hosts_absent",
                f"{count:,} joined hosts have been absent for {text} or more. Each keeps two of "
                f"the {TOKENS_MAX:,} tokens that the cluster may have.",
                f"Run `sudo raftreg forget --absent-for {text}`. Set forget_after_s on short-lived "
                "hosts.",
                warning=True,
                reads=_ACL,
            )
            return
        if not is_near(TOKENS_MAX - token_room(now.state), TOKENS_MAX):
            return


def unused_tokens(cluster_time_ms: Callable[[], int], now: Moment) -> Found:
    """Find the tokens of people without a use for `UNUSED_MS`. Only a running cluster counts."""
    for row in list(now.state.invitations.values()):
        yield None
        unused_ms = 0 if row.person.used_ms is None else cluster_time_ms() - row.person.used_ms
        if unused_ms > UNUSED_MS and person_accessor(row.id) in now.state.acl.tokens:
            yield Problem(
                "person_token_unused",
                f"The token of {row.user} has not been used for {UNUSED_MS // DAY_MS} days.",
                f"If they need it no more, run `sudo raftreg invite revoke {row.id}`.",
                warning=True,
                subject=f"invitation {row.id}",
                reads=_ACL,
                after_s=SETTLE_S,
            )


def server_addresses(status: ReplicaStatus, catalog: Catalog) -> set[str]:
    """Return "host:port" of the HTTPS listeners of all servers; empty while one is unknown."""
    found = {each.https.removeprefix("https://") for each in listed_servers(status, catalog)}
    return set() if "" in found else found


def servers_left(row: Invitation, servers: set[str]) -> tuple[str, ...] | None:
    """Return the addresses of an invitation that servers still have; None if that is unknown."""
    return tuple(sorted(servers & {*row.addresses})) if servers and row.addresses else None


def ending_invitations(status: Callable[[], ReplicaStatus], now: Moment) -> Found:
    """Find invitations and invited people whose servers are gone, or that will soon fail."""
    servers = server_addresses(status(), now.state.catalog)
    for row in list(now.state.invitations.values()):
        is_valid = row.standing(int(now.wall_s * 1000)) is Standing.VALID
        left = servers_left(row, servers)
        if row.user and _runs_out(row, left) and person_accessor(row.id) in now.state.acl.tokens:
            yield _stranded_person(row, left or ())
        else:
            yield _problem(row, left, now.wall_s) if is_valid else None


def _runs_out(row: Invitation, left: tuple[str, ...] | None) -> bool:
    return left is not None and len(left) < min(2, len(row.addresses))


def _stranded_person(row: Invitation, left: tuple[str, ...]) -> Problem:
    return Problem(
        "person_addresses_stale",
        f"Of the servers that {row.user} got by invitation {row.id}, "
        f"{f'only {left[0]}' if left else 'none'} is left.",
        f"Run `sudo raftreg invite revoke {row.id}`, and invite {row.user} again, with an "
        "--address that outlasts the servers. They run `raftreg leave --force` before `join`.",
        warning=True,
        subject=f"invitation {row.id}",
        reads=_ACL,
        after_s=SETTLE_S,
    )


def _problem(row: Invitation, left: tuple[str, ...] | None, now_s: float) -> Problem | None:
    life_ms = row.expires_ms - row.created_ms
    is_long = not row.expires_ms or life_ms > _SHORT_MS
    revoke = f"Then run `sudo raftreg invite revoke {row.id}`."
    if _runs_out(row, left) and (is_long or not left):
        return Problem(
            "invitation_stale",
            f"Of the servers in invitation {row.id}, only {left[0]} is left."
            if left
            else f"All servers in invitation {row.id} are gone: no host can join with it.",
            f"Replace it by one whose --address is a name that outlasts the servers. {revoke}",
            warning=bool(left) or not is_long,
            subject=f"invitation {row.id}",
            reads=_ACL,
            after_s=SETTLE_S,
        )
    ends_s = row.expires_ms / 1000 if row.expires_ms and is_long and row.uses else None
    if end := expiry(ends_s, now_s, notice_for(life_ms / 1000)):
        return Problem(
            "invitation_expiry",
            f"Invitation {row.id}, with which hosts have joined, {end.text}.",
            f"Give images and scripts a new one. {revoke}",
            warning=True,
            subject=f"invitation {row.id}",
            reads=_ACL,
        )
    return None
