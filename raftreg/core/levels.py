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

`NEWEST` rises with the first such change after a release, and only once per release. Level 4 is
that of release 0.5; a released level gets no further rule. When `OLDEST` rises, the rules that only
stored logs still need move to `raftreg.core.former_rules`.
"""

from typing import Final

#: Level of a log that has raised no level yet.
FIRST: Final = 0
#: Lowest level at which this version writes: that of release 0.5. Lower ones occur in stored logs.
OLDEST: Final = 4
#: Highest level that this version knows. New clusters start with it.
NEWEST: Final = 5
#: What a cluster lacks below each level, for a sentence to operators.
FEATURES: Final = {
    5: "drains, restores that keep protections, outside services that keep their TLS",
}

#: Servers were started with settings that hold. Below it, the state may allow what they forbid.
CLOSED_BY_DEFAULT: Final = 5
#: Every server that may lead passes drains on to the agents.
DRAINS: Final = 5
#: People have own rights and recorded uses, and the policies of invited hosts end with them.
PEOPLE: Final = 5
#: An outside service keeps its TLS while it has instances.
LASTING_TLS: Final = 5
#: A restore can keep the configuration entries, and keeps the default policy `deny`.
LASTING_REVOCATIONS: Final = 5
#: The history of an entry names the changed items of a list, and sources by their names.
SOURCES_BY_NAME: Final = 5
#: A token can get a new secret.
ROTATION: Final = 5
