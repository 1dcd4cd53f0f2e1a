"""The replicated part of the mesh's certificate authority: root certificates and settings.

Servers create keys and certificates (`raftreg.server.mesh.certificate_issuer`). This module decides
which roots are trusted. The active root signs; a replaced root stays trusted for two lifetimes
of a leaf certificate. The first of two clocks ends that time: cluster time stands still while all
servers are down and is another one after a restore, and a wall clock may have been ahead. The
leader proposes the removal (`raftreg.server.mesh.root_expiry`).

**The private keys of the roots are part of the replicated state**, so they are in the log, in
snapshots and in the response of `/v1/snapshot`. No other response, message or log line shows them.
"""

import msgspec

from raftreg.core.changes import Changes, Note, action_of
from raftreg.core.mesh.spiffe import trust_domain
from raftreg.core.results import Refused

TOPIC = ("connect-ca", "")
ROOTS_MAX = 16
LEAF_TTL_S = 72 * 3600.0
ROOT_TTL_S = 10 * 365 * 24 * 3600.0

PassiveValue = str | int | float | bool

TTL_S_MAX = 100 * 366 * 86_400.0  #: limit of all lifetimes
_WALL_S_MAX = 1 << 40


class SecretText(msgspec.Struct, frozen=True):
    """Text that is hidden in messages and logs."""

    value: str

    def __repr__(self) -> str:
        return "SecretText(…)"


class Root(msgspec.Struct, frozen=True, kw_only=True):
    """A root certificate with its private key.

    Attributes:
        id: SHA-1 fingerprint of the certificate, as in Consul. Only a name, not a proof.
        certificate: PEM.
        key: PEM (PKCS 8).
        cross_signed: PEM of a certificate with the same name and key, signed by the previous root,
            so that clients that only trust the previous root accept new leaf certificates. "" for
            the first root.
        not_before, not_after: Seconds since the epoch.
        key_type, key_bits: "ec" and the size of its curve.
        rotated_out_ms: Cluster time at which it stopped signing; 0 for the active root.
        trusted_until: Deadline of a replaced root, in seconds since the epoch. It is never
            extended. Unset for the active root, and for one that was replaced before level 4.
    """

    id: str
    name: str
    serial: int
    certificate: str
    key: SecretText
    signing_key_id: str
    not_before: int
    not_after: int
    cross_signed: str = ""
    key_type: str = "ec"
    key_bits: int = 256
    rotated_out_ms: int = 0
    create_index: int = 0
    modify_index: int = 0
    trusted_until: int | msgspec.UnsetType = msgspec.UNSET


class Authority(msgspec.Struct, frozen=True, kw_only=True):
    """The certificate authority.

    Attributes:
        cluster_id: UUID that names the trust domain; "" before there is an authority.
        roots: Trusted roots, the active one first.
        leaf_ttl_s, root_ttl_s: Lifetimes of new certificates, in seconds.
        passive: Settings of Consul's authority without an effect here, stored as written.
        created: Index at which the authority was created.
        changed: Index at which settings last changed.
    """

    cluster_id: str = ""
    roots: tuple[Root, ...] = ()
    leaf_ttl_s: float = LEAF_TTL_S
    root_ttl_s: float = ROOT_TTL_S
    passive: dict[str, PassiveValue] = {}
    created: int = 0
    changed: int = 0

    @property
    def trust_domain(self) -> str:
        """The trust domain: the first part of every identity in the mesh."""
        return trust_domain(self.cluster_id)

    @property
    def active(self) -> Root | None:
        """The root that signs; None before there is one."""
        return self.roots[0] if self.roots else None

    @property
    def index(self) -> int:
        """Index of the last change."""
        return max(self.changed, *(root.modify_index for root in self.roots), 1)


class AuthoritySet(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="connect-authority"
):
    """Creates or changes the certificate authority, and removes the roots whose time is over.

    Attributes:
        previous: Id of the active root when the command was made, "" for none. If another root is
            active now, the command has no effect.
        cluster_id: Names the trust domain. Only the first value counts, but for `new_domain`.
        root: The new active root; None keeps the present one.
        leaf_ttl_s, root_ttl_s: Lifetimes in seconds; 0 keeps the present value.
        passive: See `Authority`; None keeps the present value.
        now_s: Seconds since the epoch; with 0, only cluster time counts.
        replaced_s: When roots without a deadline were replaced, by id; by default `now_s`.
        new_domain: Take `cluster_id`, and trust only `root`: another cluster has the former keys.
    """

    previous: str
    cluster_id: str = ""
    root: Root | None = None
    leaf_ttl_s: float = 0.0
    root_ttl_s: float = 0.0
    passive: dict[str, PassiveValue] | None = None
    now_s: int = 0
    replaced_s: dict[str, int] = {}
    new_domain: bool = False


def change(
    authority: Authority, command: AuthoritySet, changes: Changes, *, index: int, time_ms: int
) -> tuple[Authority, bool | Refused]:
    """Return the authority after a command, and the command's result. Publishes a change.

    The result is False if another root has become active in the meantime.
    """
    active = authority.active
    if command.previous != ("" if active is None else active.id):
        return authority, False
    # NaN fails this comparison too.
    if not all(0 <= ttl_s <= TTL_S_MAX for ttl_s in (command.leaf_ttl_s, command.root_ttl_s)):
        return authority, Refused("invalid_ttl", "a lifetime is negative or too long", 400)
    if active is None and command.root is None:
        return authority, Refused("no_authority", "there is no root certificate yet", 400)
    roots, cluster_id = authority.roots, authority.cluster_id or command.cluster_id
    if command.root is not None:
        if command.new_domain and command.cluster_id:
            roots, cluster_id = (), command.cluster_id
        roots = _rotated(roots, command.root, index, time_ms)
    leaf_ttl_s = command.leaf_ttl_s or authority.leaf_ttl_s
    changed = Authority(
        cluster_id=cluster_id,
        roots=still_trusted(roots, command, leaf_ttl_s, time_ms),
        leaf_ttl_s=leaf_ttl_s,
        root_ttl_s=command.root_ttl_s or authority.root_ttl_s,
        passive=authority.passive if command.passive is None else command.passive,
        created=authority.created or index,
        changed=index,
    )
    changes.topics[TOPIC] = None
    changes.replaced.append(Note("ca", action_of(active, changed)))
    return changed, True


def _rotated(roots: tuple[Root, ...], new: Root, index: int, time_ms: int) -> tuple[Root, ...]:
    """Return the roots with a new active one. The previous active root stops signing."""
    replace = msgspec.structs.replace
    old = [
        root
        if root.rotated_out_ms
        else replace(root, rotated_out_ms=max(time_ms, 1), modify_index=index)
        for root in roots
        if root.id != new.id
    ]
    stamped = replace(
        new, rotated_out_ms=0, trusted_until=msgspec.UNSET, create_index=index, modify_index=index
    )
    return (stamped, *old)[:ROOTS_MAX]


def still_trusted(
    roots: tuple[Root, ...], command: AuthoritySet, leaf_ttl_s: float, time_ms: int
) -> tuple[Root, ...]:
    """Return the roots that stay after a command, the replaced ones with their deadlines."""
    since_ms = time_ms - round(2 * leaf_ttl_s * 1000)
    kept = tuple(
        root for root in roots if not root.rotated_out_ms or root.rotated_out_ms > since_ms
    )
    if (now_s := command.now_s) <= 0:
        return kept
    dated = list(kept[:1])
    for root in kept[1:]:
        replaced_s = min(command.replaced_s.get(root.id, now_s), now_s)
        until_s = min(replaced_s + round(2 * leaf_ttl_s), root.trusted_until or _WALL_S_MAX)
        if until_s > now_s:
            dated.append(msgspec.structs.replace(root, trusted_until=until_s))
    return tuple(dated)
