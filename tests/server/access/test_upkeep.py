"""What the leader does for access control by itself."""

from pathlib import Path
from typing import Any

import pytest

from raftreg.config import AccessSettings
from raftreg.config.acl import AclTokens
from raftreg.core import levels
from raftreg.core.access.commands import AclBootstrap, AclConfigure, AclTokenDelete
from raftreg.core.access.records import AclToken, Mode, hash_secret, stored_secret
from raftreg.core.access.table import AclTable
from raftreg.core.apply import apply
from raftreg.core.commands import QuerySet
from raftreg.core.identity import IDENTITY, identity_entry
from raftreg.core.snapshots.lineage import lineage_of, put_lineage
from raftreg.core.snapshots.recovery import make_successor
from raftreg.errors import ConfigurationError
from raftreg.model import PreparedQuery, QueryService
from raftreg.runtime.clock import ManualClock, SystemClock
from raftreg.server.access.upkeep import AccessUpkeep
from raftreg.server.machine import RegistryMachine
from tests.server.conftest import running
from tests.support.waiting import eventually

SECRET = "0d5a3c2e-7f53-4bd9-8d75-6d2d9c1e4a11"


def upkeep(machine: RegistryMachine, **fields: Any) -> AccessUpkeep:
    """The duties of a leader at 1,000 s after the epoch."""
    return AccessUpkeep(AccessSettings(**fields), machine, ManualClock(), lambda: "new")


def test_plain_tokens_in_queries_are_replaced() -> None:
    """Earlier versions stored them as text; a query keeps everything else."""
    machine = RegistryMachine()
    machine.raise_level(levels.NEWEST)
    settings = machine.state.acl.settings
    machine.state.acl.put_settings(type(settings)(mode=Mode.AUDIT))
    query = PreparedQuery(id="q", name="q", service=QueryService(service="web"), token="plain")
    machine.state.queries.put(query)
    command = upkeep(machine, enabled=True).next_command()
    assert isinstance(command, QuerySet)
    assert command.update
    assert command.query.token == stored_secret("plain")
    machine.state.queries.put(command.query)
    assert upkeep(machine, enabled=True).next_command() is None


async def test_a_leader_turns_access_control_on(tmp_path: Path) -> None:
    """Enforcement, and the configured management token."""
    file = tmp_path / "token"
    file.write_text(f"{SECRET}\n")
    acl = AccessSettings(enabled=True, initial_management_token_file=str(file))
    async with running(SystemClock(), acl=acl) as api:
        table = api.machine.state.acl
        await eventually(lambda: table.token_with(hash_secret(SECRET)))
        await eventually(lambda: table.settings.mode is Mode.ENFORCE)
        assert table.settings.bootstrap_index > 0


def test_the_settings_decide_only_about_the_first_mode() -> None:
    """Audit mode follows `enabled`; nothing but an operator ends enforcement."""
    machine = RegistryMachine()
    machine.raise_level(levels.NEWEST)
    on = AclConfigure(mode=Mode.ENFORCE, expected_mode=Mode.OFF, allow_by_default=True)
    wanted = upkeep(machine, enabled=True, enforce=True, default_policy="allow")
    assert wanted.next_command() == on
    settings = machine.state.acl.settings
    for mode, command in (
        (Mode.OFF, None),
        (Mode.AUDIT, AclConfigure(mode=Mode.OFF, expected_mode=Mode.AUDIT)),
        (Mode.ENFORCE, None),
    ):
        machine.state.acl.put_settings(type(settings)(mode=mode))
        assert upkeep(machine).next_command() == command


def test_expired_tokens_are_deleted() -> None:
    """Those without an expiration time stay."""
    machine = RegistryMachine()
    machine.raise_level(levels.NEWEST)
    for name, expires_ms in (("a", 0), ("b", 1_000_000), ("c", 1_000_001)):
        machine.state.acl.put_token(
            AclToken(accessor=name, secret_hash=name.encode(), expires_ms=expires_ms)
        )
    assert upkeep(machine).next_command() == AclTokenDelete(accessors=("b",))


@pytest.mark.parametrize("level", [levels.LASTING_REVOCATIONS - 1, levels.NEWEST])
def test_a_deleted_initial_token_stays_deleted_after_a_restore_or_recovery(level: int) -> None:
    machine = RegistryMachine()
    machine.raise_level(level)
    machine.state.config[IDENTITY] = identity_entry("first")
    settings = machine.state.acl.settings
    machine.state.acl.put_settings(type(settings)(mode=Mode.ENFORCE, bootstrap_index=9))
    acl = AccessSettings(enabled=True, tokens=AclTokens(initial_management=SECRET))
    duties = AccessUpkeep(acl, machine, ManualClock(), lambda: "new")

    def create() -> AclTable:
        command = duties.next_command()
        assert isinstance(command, AclBootstrap)
        assert apply(machine.state, command, 0).result == "new"
        return machine.state.acl

    table = create()
    assert table.token_with(hash_secret(SECRET.upper())) is not None
    assert duties.next_command() is None
    table.remove_token("new")
    assert duties.next_command() is None
    put_lineage(machine.state, lineage_of(machine.state))
    machine.state.config[IDENTITY] = identity_entry("restored")
    assert duties.next_command() is None
    make_successor(machine.state, {}, recovery_id="recovered", now_ms=0)
    assert duties.next_command() is None


def test_the_initial_token_must_be_random(tmp_path: Path) -> None:
    """Its hash is stored without a salt."""
    file = tmp_path / "token"
    file.write_text("the-one-ring")
    with pytest.raises(ConfigurationError, match="must be a UUID") as error:
        upkeep(RegistryMachine(), enabled=True, initial_management_token_file=str(file))
    assert "the-one-ring" not in str(error.value)


def test_a_word_in_a_file_of_consul_is_the_management_token() -> None:
    """Tutorials and test servers have such words."""
    machine = RegistryMachine()
    machine.raise_level(levels.NEWEST)
    settings = machine.state.acl.settings
    machine.state.acl.put_settings(type(settings)(mode=Mode.AUDIT))
    tokens = AclTokens(initial_management="the-one-ring")
    command = upkeep(machine, enabled=True, tokens=tokens).next_command()
    assert command.token.secret_hash == hash_secret("the-one-ring")


def test_a_written_deny_ends_a_default_of_allow() -> None:
    """A server whose settings say nothing leaves the default as it is."""
    machine = RegistryMachine()
    machine.raise_level(levels.NEWEST)
    acl = machine.state.acl
    acl.put_settings(type(acl.settings)(mode=Mode.ENFORCE, allow_by_default=True))
    assert upkeep(machine, enabled=True).next_command() is None
    assert upkeep(machine, enabled=True, default_policy="deny").next_command() == AclConfigure(
        mode=Mode.ENFORCE, expected_mode=Mode.ENFORCE, allow_by_default=False
    )
