"""The rules of `apply` below `levels.OLDEST`, which only the replay of a stored log needs.

Every start replays the log behind the last snapshot, and each server from its own snapshot. A
command must then have the effect that it had when it was acknowledged, or a write is lost and the
replicas differ. So these rules never change. `tests/released/logs` has a log for each of them.

Level 0 is that of release 0.1, level 1 of 0.2, level 2 of 0.3, and level 3 of 0.4.
"""

from collections.abc import Mapping
from typing import Final

from raftreg.core.access.invitations import HostAdmit, Invitation
from raftreg.core.access.records import AclToken
from raftreg.core.commands import IntentionDelete, IntentionSet, KVOp, RestoreChunk
from raftreg.core.datacenters.records import Terms
from raftreg.core.levels import OLDEST
from raftreg.core.mesh.connect_ca import AuthoritySet
from raftreg.model import Session


class FormerRules:
    """The former rules that are in force at a feature level. From `OLDEST` on, all are False."""

    def __init__(self, level: int = OLDEST) -> None:
        #: A write of a key without a change raises its index.
        self.rewrites_keys = level < 1
        #: So does a write of a configuration entry.
        self.rewrites_entries = level < 1
        #: Discovery chains find the entries of a service only in the same letter case.
        self.exact_entry_names = level < 1
        #: A negative timeout of a route or a resolver is invalid.
        self.no_negative_timeouts = level < 1
        #: A transaction may have only 64 operations.
        self.short_transactions = level < 1
        #: An agent can take the node name of another agent that is alive.
        self.shared_node_names = level < 1
        #: The entry with the owners of keys has no effect.
        self.no_shared_keys = level < 1

        #: Commands may exceed the limits of `raftreg.core.limits.rules`.
        self.unlimited_rows = level < 2
        #: The discovery chains of one write may need any number of steps.
        self.unlimited_chains = level < 2
        #: Rows of the catalog don't count for the size of a transaction's response.
        self.unlimited_catalog_reads = level < 2
        #: No write drops the tombstones, whatever their size.
        self.unlimited_tombstones = level < 2
        #: The lock delay for all keys, which a recovery starts, has no effect.
        self.no_delay_of_all_keys = level < 2
        #: A restore takes the lineage of the snapshot.
        self.restore_takes_lineage = level < 2
        #: A restore is refused if the checks of the snapshot lack the tags of their instances.
        self.restore_needs_tags = level < 2

        #: A restore starts no lock delays for the keys and permits that it takes from holders.
        self.restore_frees_locks = level < 3
        #: The lost permit of a semaphore leaves no key for its lock delay.
        self.no_permit_delays = level < 3
        #: A permit can be taken although such a key exists.
        self.ignores_permit_delays = level < 3
        #: The tokens of a host with `forget_after_s` outlast its node.
        self.tokens_outlast_hosts = level < 3
        #: A command may lack its actor, and a new cluster keeps no former values of keys.
        self.no_history = level < 3

        #: Commands with a `Declaration.flaw` are applied.
        self.applies_flaws = level < 4
        #: A restore is refused if a token of an auth method has no recorded use.
        self.restore_needs_uses = level < 4
        #: A restore always takes the CA of the snapshot's mesh.
        self.restore_takes_mesh_ca = level < 4
        #: A restore changes the id of a cluster that was never recovered.
        self.restore_changes_cluster_id = level < 4
        #: A host that is refused for its second policy leaves the first one.
        self.refused_host_leaves_policy = level < 4
        #: A full table of tokens refuses a server.
        self.full_table_refuses_servers = level < 4
        #: It also refuses a person.
        self.full_table_refuses_people = level < 4
        #: The source of an intention can't name a datacenter.
        self.no_source_peers = level < 4
        #: The state has no times of `raftreg.core.expiry.absences`. They start with level 4.
        self.no_absences = level < 4
        #: The request ids of a deleted token are kept.
        self.keeps_ended_owners = level < 4


#: Today's rules, for checks outside of `apply`.
NO_FORMER_RULES: Final = FormerRules()

#: Fields that `apply` ignores below their levels; a part of `compatibility.FIELDS`.
FORMER_FIELDS: Final[Mapping[tuple[type, str], int]] = {
    (AuthoritySet, "passive"): 1,
    (RestoreChunk, "keep_acl"): 1,
    (KVOp, "ranges"): 2,
    (AclToken, "origin"): 3,
    (HostAdmit, "keys_policy"): 3,
    (Invitation, "keys"): 3,
    (Invitation, "user"): 3,
    (Invitation, "read_only"): 3,
    (Invitation, "datacenter"): 3,
    (AclToken, "dormant"): 4,
    (AuthoritySet, "now_s"): 4,
    (AuthoritySet, "new_domain"): 4,
    (IntentionDelete, "peer"): 4,
    (IntentionSet, "peer"): 4,
    (Invitation, "addresses"): 4,
    (RestoreChunk, "is_copy"): 4,
    (RestoreChunk, "caller"): 4,
    (Session, "owner"): 4,
    (Terms, "replaced"): 4,
    (Terms, "keeps_services"): 4,
    (Terms, "keeps_policies"): 4,
}
