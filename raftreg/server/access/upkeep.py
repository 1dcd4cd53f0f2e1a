"""Duties of the leader for access control.

It creates the configured management token, turns access control on, deletes expired and idle
tokens, former secrets and unneeded policies of hosts, makes the tokens of absent hosts dormant, and
replaces tokens in prepared queries of earlier versions by their hashes.
"""

from collections.abc import Callable
from itertools import islice

import msgspec
import structlog

from raftreg.config import AccessSettings
from raftreg.core.access.commands import AclBootstrap, AclConfigure, AclTokenDelete, AclTokenRotate
from raftreg.core.access.host_tokens import host_of, person_accessor
from raftreg.core.access.invitation_writes import tracked_invitation, unneeded_policies
from raftreg.core.access.invitations import AbsentSuspend, HostPoliciesTrim
from raftreg.core.access.records import (
    HASHED,
    MANAGEMENT_ID,
    AclToken,
    Grants,
    Mode,
    hash_secret,
    stored_secret,
)
from raftreg.core.access.table import AclTable
from raftreg.core.access.writes import DELETED_TOGETHER_MAX
from raftreg.core.commands import Command, QuerySet
from raftreg.core.identity import identity_of
from raftreg.core.levels import LASTING_REVOCATIONS, PEOPLE
from raftreg.core.login.records import LoginUse
from raftreg.core.snapshots.lineage import lineage_of
from raftreg.errors import ConfigurationError
from raftreg.runtime.clock import Clock
from raftreg.schema.access.joining import ABSENT_TOGETHER_MAX
from raftreg.server.access.bodies import is_uuid
from raftreg.server.machine import RegistryMachine

#: Time for the reports of uses to arrive that have failed while there was no leader.
REPORTS_MS = 600_000
#: Absence of a host after which its tokens are dormant.
DORMANT_AFTER_MS = 7 * 86_400_000

_log = structlog.get_logger(__name__)


class AccessUpkeep:
    """Returns the commands that a leader has to propose for access control.

    Args:
        settings: Settings of access control of this server.
        machine: Holds the state.
        clock: Gives the wall time, by which tokens expire.
        new_id: Makes a random UUID.
        cluster_time_ms: Gives the time by which tokens become idle.

    Raises:
        ConfigurationError: The file of the initial management token can't be read, or has no UUID.
    """

    def __init__(
        self,
        settings: AccessSettings,
        machine: RegistryMachine,
        clock: Clock,
        new_id: Callable[[], str],
        cluster_time_ms: Callable[[], int] = int,
    ) -> None:
        self._cluster_time_ms = cluster_time_ms
        self._asked_ms = self._leads_since_ms = 0
        self._settings = settings
        self._machine = machine
        self._clock = clock
        self._new_id = new_id
        self._initial = _initial_token(settings) if settings.enabled else ""

    def next_command(self) -> Command | None:
        """Return the next command to propose; None if nothing is to be done."""
        table = self._machine.state.acl
        return (
            self._initial_token(table)  # first, so that it works as soon as tokens are checked
            or self._mode(table)
            or self._expired(table)
            or self._ended_grace(table)
            or self._absent(table)
            or self._plain_token()
            or self._first_uses()
            or self._unneeded_policies()
        )

    def _mode(self, table: AclTable) -> Command | None:
        """Follow `enabled`, and a written `deny`. Only an operator ends enforcement."""
        mode, wanted = table.settings.mode, self._settings
        if wanted.enabled and mode is Mode.OFF:
            new = Mode.AUDIT if wanted.enforce is False else Mode.ENFORCE
            _log.info("access_control_on", mode=new.value)
            return AclConfigure(
                mode=new, expected_mode=mode, allow_by_default=wanted.default_policy == "allow"
            )
        if not wanted.enabled and mode is Mode.AUDIT:
            _log.info("access_control_off")
            return _TURN_OFF
        if wanted.enabled and wanted.default_policy == "deny" and table.settings.allow_by_default:
            _log.info("default_policy_denies")
            return AclConfigure(mode=mode, expected_mode=mode, allow_by_default=False)
        return None

    def _initial_token(self, table: AclTable) -> Command | None:
        """Create the configured management token, unless an operator has deleted it.

        Neither a restore nor a recovery brings it back. Below `LASTING_REVOCATIONS`, its mark has
        an id that the cluster had at that time.
        """
        state, secret_hash = self._machine.state, hash_secret(self._initial)
        if not self._initial or table.token_with(secret_hash) is not None:
            return None
        lineage = lineage_of(state)
        ids = ("", lineage.id, identity_of(state), *lineage.replaces)
        if any(table.settings.initial_token == self._mark(each) for each in ids):
            return None
        mark = self._mark("" if state.level >= LASTING_REVOCATIONS else lineage.id)
        token = AclToken(
            accessor=self._new_id(),
            secret_hash=secret_hash,
            description="Initial Management Token",
            grants=Grants(policies=(MANAGEMENT_ID,)),
            created_ms=self._now_ms(),
        )
        _log.info("initial_management_token_created", accessor=token.accessor)
        index = table.settings.bootstrap_index
        return AclBootstrap(token=token, reset_index=index, initial_token=mark)

    def _mark(self, cluster: str) -> bytes:
        return hash_secret(f"{cluster} {self._initial}")

    def _expired(self, table: AclTable) -> Command | None:
        now_ms = self._now_ms()
        found = [row.accessor for row in table.tokens.values() if 0 < row.expires_ms <= now_ms]
        found += (each for each in self._idle() if not table.tokens[each].expires_ms)
        return AclTokenDelete(accessors=tuple(found[:DELETED_TOGETHER_MAX])) if found else None

    def _ended_grace(self, table: AclTable) -> Command | None:
        """Remove a former secret that has ended, which also ends the requests that wait with it."""
        now_ms = self._now_ms()
        for row in table.tokens.values():
            if row.former and row.former.until_ms <= now_ms:
                same = row.secret_hash
                return AclTokenRotate(accessor=row.accessor, present_hash=same, secret_hash=same)
        return None

    def _idle(self) -> list[str]:
        """Return the idle tokens of logins, once this server has led for `REPORTS_MS`."""
        now_ms, idle_ms = self._cluster_time_ms(), self._settings.login_idle_s * 1000
        if now_ms - self._asked_ms > REPORTS_MS:
            self._leads_since_ms = now_ms
        self._asked_ms = now_ms
        if not idle_ms or now_ms - self._leads_since_ms < REPORTS_MS:
            return []
        return self._machine.state.logins.idle(now_ms - idle_ms)

    def _absent(self, table: AclTable) -> Command | None:
        before_ms = self._cluster_time_ms() - DORMANT_AFTER_MS
        since = self._machine.state.absent_since.items()
        tokens = (table.tokens[own] for own, since_ms in since if since_ms < before_ms)
        names = (host_of(token) for token in tokens if not token.dormant)
        nodes = tuple(islice(filter(None, names), ABSENT_TOGETHER_MAX))
        return AbsentSuspend(nodes=nodes, absent_ms=DORMANT_AFTER_MS) if nodes else None

    def _plain_token(self) -> Command | None:
        """Store the hash of a token that an earlier version has stored as text in a query."""
        if not self._settings.enabled:
            return None
        for row in self._machine.state.queries.rows.values():
            if row.token and not row.token.startswith(HASHED):
                hashed = msgspec.structs.replace(row, token=stored_secret(row.token))
                return QuerySet(query=hashed, update=True)
        return None

    def _first_uses(self) -> Command | None:
        """Start to count how long a person's token is unused, after a join or an upgrade."""
        state = self._machine.state
        new = (
            row.id for row in state.invitations.values() if row.user and row.person.used_ms is None
        )
        found = tuple(each for each in map(person_accessor, new) if tracked_invitation(state, each))
        return LoginUse(accessors=found) if found else None

    def _unneeded_policies(self) -> Command | None:
        state, now_ms = self._machine.state, self._now_ms()
        is_due = state.level >= PEOPLE and unneeded_policies(state, now_ms)
        return HostPoliciesTrim(now_ms=now_ms) if is_due else None

    def _now_ms(self) -> int:
        return int(self._clock.wall() * 1000)


_TURN_OFF = AclConfigure(mode=Mode.OFF, expected_mode=Mode.AUDIT)


def _initial_token(settings: AccessSettings) -> str:
    """Return the secret of the initial management token; "" for none.

    Agent files of Consul may have any text; `raftreg.config.exposure` keeps a short one off the
    network.
    """
    secret = settings.token("initial_management")
    if secret and not (is_uuid(secret) or settings.tokens.initial_management):
        raise ConfigurationError(
            "the initial management token must be a UUID, such as uuidgen prints"
        )
    return secret
