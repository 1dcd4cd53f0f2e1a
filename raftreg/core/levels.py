"""Feature levels: the rules of `apply` that are in force while a cluster is upgraded.

Servers of two versions share one log and must reach the same state. A new rule therefore applies
only after the log entry that raises the cluster's **feature level** to the rule's level. The leader
raises the level when every member runs a version that knows it (`raftreg.raft.cluster.state`). A
level is never lowered.

To change the effect of a command:

* Add a constant here with the level of the next release, and test it at the changed code: `if
  state.level >= levels.MY_CHANGE: …`. Below that level the released behaviour stays.
* Declare a new command, with its level, in `declarations.py` of its subject. Below that level it is
  refused before it is proposed. A new meaning of a command is a new command, or a rule as above.
* Add a new field of a command or of a replicated row to `compatibility.FIELDS`. Below its level
  every server uses the field's default.
* Declare a new table in `raftreg.core.snapshots.tables`. Below its level it must have no rows.
  `raftreg.core.state.PARTS` says whether a restore copies it.

`NEWEST` rises with the first such change after a release, and only once per release. Level 1 is
that of release 0.2, level 2 of 0.3, level 3 of 0.4, and level 4 of 0.5; a released level gets no
further rule.
"""

from typing import Final

#: Level of a log that has raised no level yet: release 0.1.
FIRST: Final = 0
#: Lowest level at which this version writes: that of release 0.5. Lower ones occur in stored logs.
OLDEST: Final = 4
#: Highest level that this version knows. New clusters start with it.
NEWEST: Final = 5
#: What a cluster lacks below each level, for a sentence to operators.
FEATURES: Final = {
    5: "restores that keep protections, outside services that keep their TLS",
}
#: Writing a configuration entry without a change keeps its index and wakes no watcher.
SAME_ENTRY: Final = 1
#: A negative timeout of a route or a resolver is valid and means "no limit".
NO_TIMEOUT: Final = 1
#: Writing a key without a change keeps its index and wakes no watcher.
UNCHANGED_KEYS: Final = 1
#: Discovery chains find the entries of a service in any letter case of its name.
ENTRIES_IN_ANY_CASE: Final = 1
#: A transaction may have 128 operations instead of 64.
LONG_TRANSACTIONS: Final = 1
#: An agent can't take the node name of another agent that is alive.
ONE_AGENT_A_NAME: Final = 1
#: Keys can be shared with Consul, which then owns some of them.
SHARED_KEYS: Final = 1
#: After a recovery a lock delay holds for all keys, and a restore keeps the lineage.
RECOVERY: Final = 2
#: Commands are refused if they exceed a limit of `raftreg.core.limits.rules`.
LIMITS: Final = 2
#: `get-tree` in a transaction reads only the ranges of keys that the command names.
READABLE_TREES: Final = 2
#: Policies may have rules that older servers can't read: capitals, empty levels, unknown names.
LENIENT_RULES: Final = 2
#: Hosts can join by an invitation.
INVITATIONS: Final = 2
#: A restore keeps lock delays, and starts one for each key that it takes from its holder.
RESTORE_DELAYS: Final = 3
#: The permit of a semaphore stays taken for the lock delay of its lost holder.
PERMIT_DELAYS: Final = 3
#: Servers may keep their CAs in the data directory, where older versions don't look.
CA_ROTATION: Final = 3
#: Hosts give tokens to their users, people join, and `forget_after_s` also ends a host's tokens.
GRANTS: Final = 3
#: Former values of keys can be kept and erased, and every command has its actor.
HISTORY: Final = 3
#: Clusters can be joined with other datacenters.
DATACENTERS: Final = 3
#: Workloads can log in by auth methods.
LOGIN: Final = 3
#: Commands with a `Declaration.flaw` are refused, and a refused host leaves no policy.
FLAWS: Final = 4
#: The leader limits the memory of the former versions of configuration entries.
TRIMMED_VERSIONS: Final = 4
#: The request ids of a deleted token are forgotten.
ENDED_OWNERS: Final = 4
#: A replaced root of the mesh also has a deadline by the wall clock.
ROOT_DEADLINES: Final = 4
#: The state has the times since which hosts are absent, and their tokens become dormant.
ABSENCES: Final = 4
#: Servers and people can join although the table of tokens is full.
OPERATORS_ALWAYS_JOIN: Final = 4
#: The feed for another datacenter obeys its grant, and has an epoch of its own.
EXPORTS: Final = 4
#: An invitation has the addresses of its servers.
INVITATION_ADDRESSES: Final = 4
#: A restore keeps the id of the cluster, the CA of its mesh, and the token of its caller. The mesh
#: can get a new trust domain.
OWN_IDENTITY: Final = 4
#: An invitation names the datacenter that its holder may replace, whose grants then stay.
NAMED_REPLACEMENTS: Final = 4
#: The source of an intention can name a datacenter.
SOURCE_PEERS: Final = 4
#: Servers send the entries of gateways to agents. Only commands test it; `apply` is the same.
GATEWAYS: Final = 4
#: A transaction that writes may have the verb `get-or-empty`.
GET_OR_EMPTY: Final = 4
#: A session names the grant that has created it.
SESSION_OWNERS: Final = 4
#: The former rows of a service or a host can be erased.
CATALOG_ERASURES: Final = 4
#: Servers were started with settings that hold. Below it, the state may allow what they forbid.
CLOSED_BY_DEFAULT: Final = 5
#: An outside service keeps its TLS while it has instances.
LASTING_TLS: Final = 5
#: A restore can keep the configuration entries, and keeps the default policy `deny`.
LASTING_REVOCATIONS: Final = 5
