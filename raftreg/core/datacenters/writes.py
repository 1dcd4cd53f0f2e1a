"""Rules for the rows of other datacenters."""

from msgspec.structs import replace

from raftreg.core.access.invitation_writes import ENDED, count_use, invitation_with
from raftreg.core.access.records import row_topic
from raftreg.core.changes import ACL, Changes, Note, action_of, fold
from raftreg.core.datacenters.directory import ENTRY, TOPIC, Directory, Peer, directory_of
from raftreg.core.datacenters.records import (
    DATACENTERS_MAX,
    Datacenter,
    DatacenterAdd,
    DatacenterGrant,
    DatacenterRefresh,
    DatacenterRemove,
    Profile,
    Terms,
)
from raftreg.core.results import Refused, quoted
from raftreg.core.state import State


def add(state: State, command: DatacenterAdd, changes: Changes) -> bool | Refused:
    """Add a datacenter, or replace the one with its name."""
    row = command.row
    if has_joined(state, row.name, row.secret_hash):
        return True
    if refused := add_refusal(state, command):
        return refused
    if command.invitation is not None:
        count_use(state, command.invitation, changes)
    _write(state, row.name, row, changes, "joined")
    return True


def has_joined(state: State, name: str, secret_hash: bytes) -> bool:
    """Return whether a datacenter has joined with the secret that has this hash."""
    return name in state.datacenters and state.datacenters[name].secret_hash == secret_hash


def terms_of(state: State, secret_hash: bytes, now_ms: int) -> Terms | Refused:
    """Return the terms of an invitation, or why it admits no datacenter."""
    row = invitation_with(state, secret_hash)
    if row is None or row.datacenter is None:
        fault = "is unknown"
    elif not (fault := ENDED.get(row.standing(now_ms), "")):
        return row.datacenter
    remedy = "get a new one with `sudo raftreg datacenter invite`"
    return Refused("forbidden", f"the invitation {fault}: {remedy}", 403)


def terms_for(state: State, terms: Terms, name: str) -> Terms:
    """Return the terms for the datacenter that has come with this name."""
    row = state.datacenters.get(name) if name == terms.replaced else None
    old = terms if row is None else row.terms
    return Terms(
        name=terms.name,
        services=(old if terms.keeps_services else terms).services,
        policies=(old if terms.keeps_policies else terms).policies,
        addresses=terms.addresses,
        replaces=terms.replaces and terms.replaced in ("", name),
        insecure=terms.insecure,
    )


def add_refusal(state: State, command: DatacenterAdd) -> Refused | None:
    """Return why a new datacenter is not added; None if it is."""
    if command.invitation is not None:
        terms = terms_of(state, command.invitation, command.now_ms)
        if isinstance(terms, Refused):
            return terms
    row, own = command.row, command.row.terms.name
    if row.name in (own, fold(command.setting)):
        return _conflict(f"both datacenters are named {row.name}: run both commands with --as NAME")
    if row.name in state.datacenters and not row.terms.replaces:
        how = f", or --replaces {row.name}" if command.invitation is not None else ""
        return _conflict(f"{own} is joined with {row.name} already: use --replace in {own}{how}")
    if len(state.datacenters.keys() | {own, row.name}) > DATACENTERS_MAX:
        return _conflict(f"{own} knows {DATACENTERS_MAX} datacenters, which is the limit")
    return rename_refusal(state, own) or domain_refusal(state, row.profile)


def rename_refusal(state: State, name: str) -> Refused | None:
    """Refuse another public name while any datacenter knows the present one."""
    present = directory_of(state.config).name
    if state.datacenters and name != present:
        return _conflict(f"other datacenters know {present} by that name: leave out --as")
    return None


def domain_refusal(state: State, profile: Profile) -> Refused | None:
    """Refuse a trust domain that is in use: it tells sidecars where a caller is."""
    others = (row.profile for row in state.datacenters.values() if row.name != profile.name)
    if profile.trust_domain in (state.connect.trust_domain, *(o.trust_domain for o in others)):
        return _conflict(
            f"the mesh of {profile.name} has the trust domain of another datacenter: a cluster "
            "can't be joined with itself. If one has its mesh CA from the other's snapshot, run "
            "`raftreg mesh rotate-root --new-trust-domain` in that copy"
        )
    return None


def refresh(state: State, command: DatacenterRefresh, changes: Changes) -> bool | Refused:
    """Take a newer profile of a datacenter."""
    profile, index = command.profile, command.index
    old = state.datacenters.get(profile.name)
    if old is None or old.id != command.id or index < old.index or profile == old.profile:
        return False
    if refused := domain_refusal(state, profile):
        return refused
    new = replace(old, profile=profile, index=index, trusted=command.trusted)
    _write(state, old.name, new, changes, "learned new servers or CAs of")
    return True


def grant(state: State, command: DatacenterGrant, changes: Changes) -> bool | Refused:
    """Change what a datacenter may do here."""
    if (old := state.datacenters.get(command.name)) is None:
        return _unknown(command.name)
    given = {"services": command.services, "policies": command.policies}
    terms = replace(old.terms, **{key: new for key, new in given.items() if new is not None})
    _write(state, old.name, replace(old, terms=terms), changes, "changed the grants of")
    return True


def remove(state: State, command: DatacenterRemove, changes: Changes) -> bool | Refused:
    """Remove a datacenter. The own public name stays."""
    if command.name not in state.datacenters:
        return _unknown(command.name)
    _write(state, command.name, None, changes, "removed")
    return True


def publish(state: State, name: str, changes: Changes) -> None:
    """Derive the data that agents get from the rows and from the own public name."""
    if name:
        peers = {row.name: _peer(row) for row in state.datacenters.values()}
        state.config[ENTRY] = Directory(name=name, peers=peers).entry(state.index)
        changes.topics[TOPIC] = changes.topics["config-entry", "/".join(ENTRY)] = None
    elif ENTRY in state.config:
        del state.config[ENTRY]
    if state.acl.settings.datacenter != name:
        settings = replace(state.acl.settings, datacenter=name, modify_index=state.index)
        state.acl.put_settings(settings)
        changes.topics[ACL] = changes.topics[row_topic("settings", "")] = None


def _write(state: State, name: str, row: Datacenter | None, changes: Changes, verb: str) -> None:
    old = state.datacenters.pop(name, None)
    if row is not None:
        state.datacenters[name] = row
    changes.replaced.append(Note("datacenter", action_of(old, row), name, verb))
    publish(state, row.terms.name if row else directory_of(state.config).name, changes)


def _peer(row: Datacenter) -> Peer:
    return Peer(
        id=row.id,
        setting=row.profile.setting,
        trust_domain=row.profile.trust_domain,
        trusted=row.trusted,
        services=row.terms.services,
    )


def _conflict(text: str) -> Refused:
    return Refused("conflict", text, 409)


def _unknown(name: str) -> Refused:
    return Refused("not_found", f"no datacenter {quoted(name)}: see `raftreg datacenter list`", 404)
