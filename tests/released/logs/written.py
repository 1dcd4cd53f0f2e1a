"""Hand-written logs: one script for each rule of `apply` that a feature level has changed.

A script gets the level to run at, and yields levels, commands and encoded commands.
"""

from collections.abc import Callable, Iterable, Iterator
from hashlib import sha256
from typing import Any

import msgspec
from msgspec.structs import replace

from raftreg.core import commands as c
from raftreg.core.access.commands import AclBootstrap, AclConfigure, AclPolicySet, AclTokenSet
from raftreg.core.access.host_tokens import accessors_of
from raftreg.core.access.invitations import HostAdmit, Invitation, InvitationCreate, PersonAdmit
from raftreg.core.access.records import MANAGEMENT_ID, AclPolicy, AclToken, Grants, Mode
from raftreg.core.access.writes import TOKENS_MAX
from raftreg.core.apply import apply
from raftreg.core.datacenters.records import Terms
from raftreg.core.identity import IDENTITY, identity_entry
from raftreg.core.kv.writes import TOMBSTONES_BYTES_MAX
from raftreg.core.mesh.connect_ca import AuthoritySet
from raftreg.core.migration import shared_keys
from raftreg.core.snapshots.encoding import snapshot
from raftreg.core.snapshots.recovery import make_successor
from raftreg.core.state import State
from raftreg.model import (
    FORGET_AFTER_META,
    SEMAPHORE_FLAGS,
    Check,
    ConfigEntry,
    Node,
    ServiceInstance,
    Session,
)
from tests.core.generated import ROOT, token

type Steps = Iterator[c.Command | bytes | int]
type Script = Callable[[int], Steps]

#: All scripts, each with the level at which its rule has changed.
SCRIPTS: dict[Script, int] = {}


def changed_at(level: int) -> Callable[[Script], Script]:
    def add(script: Script) -> Script:
        SCRIPTS[script] = level
        return script

    return add


def kv(verb: str, key: str, value: bytes = b"", **fields: Any) -> c.KVOp:
    return c.KVOp(verb=c.KVVerb(verb), key=key, value=value, **fields)


def entry(kind: str, name: str, **body: Any) -> c.ConfigSet:
    return c.ConfigSet(entry=ConfigEntry(kind=kind, name=name, body=body))


def host(name: str = "n", node_id: str = "id", **fields: Any) -> c.NodeSync:
    return c.NodeSync(node=Node(name=name, id=node_id, address="10.0.0.1", **fields))


def session(session_id: str, **fields: Any) -> c.SessionCreate:
    return c.SessionCreate(session=Session(id=session_id, node="n", **fields))


def invitation(secret_hash: bytes, **fields: Any) -> InvitationCreate:
    return InvitationCreate(invitation=Invitation(secret_hash=secret_hash, **fields))


def admission(secret_hash: bytes, name: str, **fields: Any) -> HostAdmit:
    own, lookup = (token(each, holder=name) for each in accessors_of(name))
    return HostAdmit(secret_hash=secret_hash, node=name, token=own, lookup_token=lookup, **fields)


def state_of(level: int, *commands: c.Command) -> State:
    state = State()
    state.level = level
    for command in commands:
        apply(state, command, 0)
    return state


def restore(state: State, **fields: Any) -> c.RestoreChunk:
    return restore_of(snapshot(state), **fields)


def restore_of(frames: Iterable[bytes], **fields: Any) -> c.RestoreChunk:
    data = b"".join(frames)
    digest = sha256(data).hexdigest()
    return c.RestoreChunk(restore_id="r", sequence=0, data=data, last=True, sha256=digest, **fields)


def successor(level: int) -> State:
    """Return a recovered state: it has a lineage, and a lock delay for all keys."""
    state = state_of(level, host())
    make_successor(state, {"s1": "10.0.0.1:8300"}, recovery_id="recovered", now_ms=1)
    return state


def manager(accessor: str) -> AclBootstrap:
    return AclBootstrap(token=replace(token(accessor), grants=Grants(policies=(MANAGEMENT_ID,))))


def permits(verb: str, *holders: str, index: int = 0) -> c.KVOp:
    value = msgspec.json.encode({"Limit": 1, "Holders": dict.fromkeys(holders, True)})
    return kv(verb, "job/.lock", value, flags=SEMAPHORE_FLAGS, index=index)


HTTP = entry("service-defaults", "web", Protocol="http")
MESH_CA = AuthoritySet(previous="", cluster_id="own", root=ROOT)
OWN_IDENTITY = c.ConfigSet(entry=identity_entry("own"))
PERMIT_HOLDER = (
    host(),
    session("s"),
    kv("lock", "job/s", session="s", flags=SEMAPHORE_FLAGS),
    permits("set", "s"),
)


# -- level 1 ---------------------------------------------------------------------------------------


@changed_at(1)
def unchanged_key(level: int) -> Steps:
    yield from (level, kv("set", "k", b"a"), kv("set", "k", b"a"), kv("cas", "k", b"b", index=3))


@changed_at(1)
def unchanged_entry(level: int) -> Steps:
    yield from (level, HTTP, HTTP)


@changed_at(1)
def negative_timeout(level: int) -> Steps:
    yield from (level, entry("service-resolver", "web", RequestTimeout="-1s"))


@changed_at(1)
def entry_in_another_case(level: int) -> Steps:
    yield from (level, HTTP, entry("service-splitter", "Web", Splits=[{"Weight": 100.0}]))


@changed_at(1)
def long_transaction(level: int) -> Steps:
    yield from (level, c.Txn(operations=tuple(kv("set", f"k{n}") for n in range(65))))


@changed_at(1)
def two_agents_with_one_name(level: int) -> Steps:
    yield from (level, host(node_id="first"), host(node_id="second"))


@changed_at(1)
def entry_of_shared_keys(level: int) -> Steps:
    yield from (level, entry(*shared_keys.ENTRY, Bridge="b", Fence="f"), kv("set", "k"))


@changed_at(1)
def passive_ca_settings(level: int) -> Steps:
    yield from (level, replace(MESH_CA, passive={"RotationPeriod": "2160h"}))


@changed_at(1)
def restore_that_keeps_access(level: int) -> Steps:
    yield from (level, restore(state_of(level, manager("saved")), keep_acl=True))


# -- level 2 ---------------------------------------------------------------------------------------


@changed_at(2)
def lock_after_a_recovery(level: int) -> Steps:
    yield from (level, restore(successor(level)), host(), session("s"))
    yield kv("lock", "k", session="s")


@changed_at(2)
def restore_of_a_lineage(level: int) -> Steps:
    yield from (level, restore(successor(level)))


@changed_at(2)
def restore_without_tags_of_checks(level: int) -> Steps:
    """A large snapshot of level 1 omits the tags. This one is made from one of level 2."""
    magic, header, _, *rest = snapshot(state_of(2, host()))
    _, _, level_1, *_ = snapshot(state_of(1))
    yield from (level, restore_of((magic, header, level_1, *rest)))


@changed_at(2)
def too_many_checks(level: int) -> Steps:
    checks = tuple(Check(node="n", check_id=f"c{n}") for n in range(257))
    yield from (level, replace(host(), checks=checks))


@changed_at(2)
def long_row_of_redirects(level: int) -> Steps:
    row = (
        entry("service-resolver", f"s{n}", Redirect={"Service": f"s{n + 1}"}) for n in range(200)
    )
    yield from (level, c.ConfigBatch(operations=tuple(row)))


@changed_at(2)
def large_answer_from_the_catalog(level: int) -> Steps:
    large = ServiceInstance(node="n", id="web", name="web", tags=("x" * 70_000,))
    read = c.ServiceOp(verb=c.CatalogVerb.GET, service=replace(large, tags=()))
    yield from (1, replace(host(), services=(large,)), level, c.Txn(operations=(read,) * 128))


@changed_at(2)
def large_tombstones(level: int) -> Steps:
    yield 1
    yield from (kv("set", str(n).ljust(TOMBSTONES_BYTES_MAX // 32, "x")) for n in range(33))
    yield from (kv("delete-tree", ""), level, kv("set", "k"))


@changed_at(2)
def ranges_of_a_tree(level: int) -> Steps:
    yield from (level, kv("set", "k"), c.Txn(operations=(kv("get-tree", "", ranges=()),)))


# -- level 3 ---------------------------------------------------------------------------------------


@changed_at(3)
def restore_that_takes_a_lock(level: int) -> Steps:
    yield from (level, host(), session("s"), kv("lock", "k", session="s"))
    yield from (restore(state_of(level, host(), session("t"))), kv("lock", "k", session="t"))


@changed_at(3)
def restore_that_takes_a_permit(level: int) -> Steps:
    yield from (level, *PERMIT_HOLDER, restore(state_of(level)))


@changed_at(3)
def end_of_a_permit(level: int) -> Steps:
    yield from (level, *PERMIT_HOLDER, c.SessionDestroy(id="s"))


@changed_at(3)
def permit_beside_a_delay(level: int) -> Steps:
    yield from (level, kv("set", "job/.lock-delay/s"), permits("cas", "t"))


@changed_at(3)
def removal_of_a_dead_host(level: int) -> Steps:
    yield from (level, invitation(b"a"), admission(b"a", "n"))
    yield host(meta={FORGET_AFTER_META: "60"})
    yield from (c.SetLiveness(node="n", alive=False), c.Deregister(node="n"))


@changed_at(3)
def grants(level: int) -> Steps:
    yield from (level, invitation(b"a", keys=True), invitation(b"b", user="u", read_only=True))
    yield admission(b"a", "n", keys_policy=AclPolicy(id="keys", name="keys"))


@changed_at(3)
def invitation_for_a_datacenter(level: int) -> Steps:
    yield from (level, invitation(b"a", datacenter=Terms(name="east")))


@changed_at(3)
def history_of_a_new_cluster(level: int) -> Steps:
    yield from (entry(*IDENTITY, id="own", first=True), level)


@changed_at(3)
def history_of_an_upgraded_cluster(level: int) -> Steps:
    yield from (OWN_IDENTITY, level)


# -- level 4 ---------------------------------------------------------------------------------------


@changed_at(4)
def command_with_a_flaw(level: int) -> Steps:
    yield from (level, AclTokenSet(token=token("t", method="m")))


@changed_at(4)
def restore_of_a_token_without_a_use(level: int) -> Steps:
    saved = state_of(3, manager("saved"), AclTokenSet(token=token("t", method="m")))
    yield from (level, restore(saved))


@changed_at(4)
def refused_host_with_policies(level: int) -> Steps:
    yield from (level, invitation(b"a"), AclPolicySet(policy=AclPolicy(id="a", name="taken")))
    first, second = AclPolicy(id="b", name="free"), AclPolicy(id="c", name="taken")
    yield admission(b"a", "n", policy=first, keys_policy=second)


@changed_at(4)
def full_table_of_tokens(level: int) -> Steps:
    yield from (level, invitation(b"server", server=True), invitation(b"person", user="u"))
    for number in range(TOKENS_MAX):
        yield AclTokenSet(token=AclToken(accessor=str(number), secret_hash=str(number).encode()))
    yield admission(b"server", "n")
    yield PersonAdmit(secret_hash=b"person", token=token("person"))


@changed_at(4)
def absent_host(level: int) -> Steps:
    """Its times start with level 4."""
    yield from (level, invitation(b"a"), admission(b"a", "n"), host())
    yield from (c.SetLiveness(node="n", alive=False), kv("set", "k"), 4, kv("set", "later"), 4)


@changed_at(4)
def dormant_token(level: int) -> Steps:
    yield from (level, AclTokenSet(token=replace(token("t"), dormant=True)))


@changed_at(4)
def deadline_of_a_root(level: int) -> Steps:
    second = replace(ROOT, id="b", trusted_until=5)
    yield from (level, MESH_CA)
    yield AuthoritySet(previous=ROOT.id, root=second, now_s=1_000, replaced_s={ROOT.id: 900})


@changed_at(4)
def new_trust_domain(level: int) -> Steps:
    yield from (level, MESH_CA)
    yield AuthoritySet(previous=ROOT.id, cluster_id="new", root=ROOT, new_domain=True)


@changed_at(4)
def restore_of_another_cluster(level: int) -> Steps:
    saved = state_of(level, manager("saved"), replace(MESH_CA, cluster_id="other"), host())
    yield from (level, OWN_IDENTITY, MESH_CA, manager("caller"))
    yield restore(saved, is_copy=True, caller="caller", caller_until_ms=5)


@changed_at(4)
def restore_that_takes_the_mesh_ca(level: int) -> Steps:
    saved = state_of(level, replace(MESH_CA, cluster_id="other"))
    yield from (level, MESH_CA, restore(saved, take_mesh_ca=True))


@changed_at(4)
def restore_of_an_old_permit(level: int) -> Steps:
    """A snapshot of level 2 knows no permits, so the present one counts as lost."""
    yield from (level, *PERMIT_HOLDER, restore(state_of(2, *PERMIT_HOLDER)))


@changed_at(4)
def newer_fields_of_invitations(level: int) -> Steps:
    terms = Terms(name="east", replaced="west", keeps_services=True, keeps_policies=True)
    yield from (level, invitation(b"a", datacenter=terms, addresses=("10.0.0.1:8501",)))


@changed_at(4)
def intentions_by_datacenter(level: int) -> Steps:
    source = {"Name": "shop", "Peer": "east", "Action": "deny"}
    yield from (level, entry("service-intentions", "db", Sources=[source]))
    yield c.IntentionSet(source="shop", destination="web", peer="east", action="allow")
    yield c.IntentionDelete(source="shop", destination="web", peer="west")


@changed_at(4)
def owner_of_a_session(level: int) -> Steps:
    yield from (level, host(), session("s", owner="grant"))


# -- level 5 ---------------------------------------------------------------------------------------


@changed_at(5)
def outside_service_that_loses_tls(level: int) -> Steps:
    instance = ServiceInstance(node="n", id="api", name="api")
    yield from (level, replace(host(), services=(instance,)))
    yield entry("terminating-gateway", "external", Services=[{"Name": "api", "SNI": "api.test"}])
    yield c.ConfigDelete(kind="terminating-gateway", name="external")


@changed_at(5)
def restore_that_allows_by_default(level: int) -> Steps:
    deny = AclConfigure(mode=Mode.ENFORCE, expected_mode=Mode.OFF, allow_by_default=False)
    saved = state_of(level, manager("saved"), replace(deny, allow_by_default=True))
    yield from (level, manager("own"), deny, restore(saved))


@changed_at(5)
def restore_that_keeps_entries(level: int) -> Steps:
    """Version 0.5 lacks the field."""
    fields = msgspec.msgpack.decode(c.encode(restore(state_of(level))))
    yield from (level, HTTP, msgspec.msgpack.encode(fields | {"keep_entries": True}))
