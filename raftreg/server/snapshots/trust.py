"""Decides what a restore takes besides data (ADR 31). Pure.

A restore gives nobody a right that the cluster does not give now, unless an option says so. Where
`apply` can't ensure that at the cluster's feature level, the restore is refused.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from raftreg.core.access.records import ANONYMOUS_ID
from raftreg.core.config import intentions
from raftreg.core.config.entries import KINDS, SERVICE_DEFAULTS, SERVICE_INTENTIONS
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.config.intentions import WILDCARD, Intention
from raftreg.core.config.outside_services import listed_services, wants_tls
from raftreg.core.datacenters.directory import ENTRY, LOCAL
from raftreg.core.levels import LASTING_REVOCATIONS
from raftreg.core.snapshots.lineage import LINEAGE
from raftreg.core.snapshots.restore import ends_default_deny
from raftreg.core.snapshots.source import Source
from raftreg.core.state import State
from raftreg.errors import Conflict
from raftreg.model import SERVER_SERVICE, ConfigEntry
from raftreg.schema.snapshots import ClusterJson, token_choice
from raftreg.wording import listed

#: The leader may have written it for `default_intention_policy`.
_DEFAULT_INTENTION: Final = (SERVICE_INTENTIONS, WILDCARD)
#: Values of `MutualTLSMode`, from the weakest. Without one, a sidecar refuses plaintext.
_MODES: Final = ("permissive", "", "strict")


@dataclass(frozen=True, kw_only=True)
class Options:
    """The options of a restore, as `PUT /v1/snapshot` describes them."""

    keep_tokens: bool
    replace_tokens: bool
    replace_entries: bool
    take_mesh_ca: bool


@dataclass(frozen=True, kw_only=True)
class Decision:
    """What a restore does besides copying data.

    Attributes:
        takes_tokens: It takes `Part.ACCESS`.
        keeps_entries: The present configuration entries stay.
        is_copy: The hosts of the snapshot don't report to this cluster.
    """

    takes_tokens: bool
    keeps_entries: bool
    is_copy: bool


def decide(
    state: State,
    source: Source,
    options: Options,
    clusters: tuple[ClusterJson, ClusterJson],
    lifted: list[str],
) -> Decision:
    """Decide about a restore.

    Args:
        state: The present state.
        source: The snapshot.
        options: The caller's options.
        clusters: This cluster, and that of the snapshot.
        lifted: The protections that the snapshot lacks; see `compare_entries`.

    Raises:
        Conflict: The restore needs another option.
    """
    own, saved = clusters
    is_own, has_tokens = own.is_same(saved), bool(source.access.bootstrap_index)
    # Consul's users recover by a restore into an empty cluster, and its client has no options.
    is_empty = _is_empty(state)
    continues = is_empty and not is_own and not options.keep_tokens
    takes_tokens = has_tokens and (options.replace_tokens or continues)
    if has_tokens and state.acl.is_on and not (is_own or takes_tokens or options.keep_tokens):
        raise Conflict(token_choice(own, saved))
    keeps_entries = bool(lifted) and not is_empty and not options.replace_entries
    if state.level < LASTING_REVOCATIONS:
        if takes_tokens and ends_default_deny(state.acl.settings, source.access):
            raise _held(state, "make the default policy `allow`", "--keep-tokens")
        if keeps_entries:
            raise _held(state, f"end protections ({listed(lifted)})", "--replace-entries")
    return Decision(
        takes_tokens=takes_tokens,
        keeps_entries=keeps_entries,
        is_copy=not is_own and not continues,
    )


def _is_empty(state: State) -> bool:
    """Return whether a cluster has at most its first token, no data, and no earlier restore."""
    return not (
        len(state.acl.written_tokens()) > 1
        or state.kv.rows
        or state.queries.rows
        or state.datacenters
        or any(row.name != SERVER_SERVICE for row in state.catalog.all_services())
        or any(
            key == LINEAGE or (key[0] in KINDS and key != _DEFAULT_INTENTION)
            for key in state.config
        )
    )


def _held(state: State, effect: str, option: str) -> Conflict:
    return Conflict(
        f"at feature level {state.level} this restore would {effect}; nothing was changed. Upgrade "
        f"all servers and remove their feature_level_max, or add {option}"
    )


def lacked_tokens(state: State, source: Source) -> list[str]:
    """Name the tokens of a snapshot that the cluster lacks; those of logins come last."""
    lacked = (
        row
        for row in sorted(source.tokens, key=lambda row: bool(row.origin.method))
        if row.accessor != ANONYMOUS_ID and state.acl.token_with(row.secret_hash) is None
    )
    return [f"{row.accessor} {row.label}".strip() for row in lacked]


def compare_entries(present: list[ConfigEntry], source: Source) -> tuple[list[str], bool]:
    """Compare the present configuration entries with those of a snapshot. This may take long.

    Returns:
        The protections that only the present entries have, and whether the snapshot has others.
    """
    now = ConfigTable(present)
    then = ConfigTable(row for row in source.entries.values() if row.kind in KINDS)
    if ENTRY in now:  # the name of this datacenter stays
        then[ENTRY] = now[ENTRY]
    return list(dict.fromkeys(_lifted(now, then))), any(_lifted(then, now))


def _lifted(old: ConfigTable, new: ConfigTable) -> Iterator[str]:
    """Name each protection that the old entries have and the new ones lack, maybe repeatedly.

    Other permissions of an intention count as a lifted denial.
    """
    yield from _lifted_tls(old, new)
    for name in old.names(SERVICE_INTENTIONS):
        if intentions.needs_token(old, name) and not intentions.needs_token(new, name):
            yield f"JWT for {name}"
    for caller, callee, peer in _distinct_calls(old, new):
        if _allows_more(*(intentions.deciding(each, caller, callee, peer) for each in (new, old))):
            yield f"denial of {caller} => {callee}"


def _lifted_tls(old: ConfigTable, new: ConfigTable) -> Iterator[str]:
    was_outside, outside = listed_services(old), listed_services(new)
    for name in sorted({*was_outside, *outside}):
        if wants_tls(outside.get(name, {})):
            continue
        if wants_tls(was_outside.get(name, {})):
            yield f"TLS to {name}"
        elif name not in was_outside and old.mutual_tls(name) == "strict":
            yield f"mutual TLS of {name}"  # `strict` exempts outside services
    for name in sorted({WILDCARD, *old.names(SERVICE_DEFAULTS), *new.names(SERVICE_DEFAULTS)}):
        if _MODES.index(new.mutual_tls(name)) < _MODES.index(old.mutual_tls(name)):
            # Most services only follow the default of all proxies.
            is_own = any(each.defaults(name).get("MutualTLSMode") for each in (old, new))
            yield f"mutual TLS of {name if is_own else WILDCARD}"


def _distinct_calls(*tables: ConfigTable) -> Iterator[tuple[str, str, str]]:
    """Yield source, destination and peer of a call for each way in which the tables can decide.

    `*` stands for the services that no intention names, and the peer "" for such datacenters.
    """
    names = {name for table in tables for name in table.names(SERVICE_INTENTIONS)}
    for callee in sorted(names | {WILDCARD}):
        rules = [row for each in tables for row in intentions.matching_destination(each, callee)]
        peers = sorted({LOCAL, "", *(row.peer for row in rules)})
        for caller in sorted({WILDCARD, *(row.source for row in rules)}):
            yield from ((caller, callee, peer) for peer in peers)


def _allows_more(one: Intention | None, other: Intention | None) -> bool:
    """Return whether an intention may allow a request that another one denies."""
    if other is None or other.action == "allow":
        return False
    return one is None or (
        one.action != "deny" and (one.action, one.permissions) != (other.action, other.permissions)
    )
