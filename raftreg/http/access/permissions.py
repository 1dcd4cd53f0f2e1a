"""Permissions of HTTP requests: what routes need, and what a caller has.

Each route declares what it needs (`raftreg.http.operation.operation`, `needs=…`):

* a `Need`: the middleware checks it before the handler runs;
* `PUBLIC`: nothing;
* `BY_HANDLER`: the handler checks it, because the object is named in the body, or because rows are
  left out of the response instead of an error. It uses `authorization_of(request)`.

Such a handler calls `require` for a named object, `shows` or `only` for rows of a list, and `has`
to choose between two permissions. If the needed permission follows from present rows, such as the
node of a session, it calls `raftreg.server.access.permissions.require_by_state`. It checks
permissions before it validates a body (`raftreg.http.access.early_refusal`).

`raftreg.http.access.authorizer` finds the rights of a caller.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import takewhile
from typing import ClassVar, Final, NamedTuple

import msgspec
from aiohttp import web

from raftreg.core.access.host_tokens import LOOKUPS_ON
from raftreg.core.access.principals import Principal
from raftreg.core.access.records import Mode
from raftreg.core.access.rights import EVERYTHING, UNNAMED, Level, Resource, Rights
from raftreg.core.access.visible import GuestCatalog, forbidden_ends, named_by, visible
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Topic
from raftreg.core.kv.key_ranges import KeyRange, gaps, within
from raftreg.core.kv.table import KVStore
from raftreg.errors import ACL_NOT_FOUND, Forbidden
from raftreg.http.access.denials import AGENT_SOURCE, Denials, Missing

OWN_NODE: Final = "@node"
#: Header line of a response without the rows that its caller may not see.
FILTERED: Final = b"X-Consul-Results-Filtered-By-ACLs: true\r\n"


class AclNotFound(Forbidden):
    """The token of a request is unknown. Programs match on this text."""

    code: ClassVar[str] = "acl_not_found"

    def __init__(self, message: str = ACL_NOT_FOUND) -> None:
        super().__init__(message)


class PermissionDenied(Forbidden):
    """The token of a request lacks a permission."""

    code: ClassVar[str] = "permission_denied"


class Need(msgspec.Struct, frozen=True):
    """A permission that a route needs.

    Attributes:
        parameter: Path parameter with the name of the object; `OWN_NODE` for the node of this
            process; "" for resources without names.
    """

    resource: Resource
    level: Level
    parameter: str = ""


class Declared(msgspec.Struct, frozen=True):
    """A declaration that is not a `Need`: `PUBLIC` or `BY_HANDLER`."""

    about: str


PUBLIC: Final = Declared("needs no permission")
BY_HANDLER: Final = Declared("checked by the handler")
Needs = Need | Declared
#: What a route without a declaration needs, so that a forgotten one is not open. A test lists them.
UNDECLARED: Final = Need(Resource.ACL, Level.WRITE)


class View(NamedTuple):
    """The part of the catalog that a caller sees.

    Attributes:
        rights: The caller's rights.
        hides: False in audit mode, which shows all rows.
        is_guest: The caller is in another datacenter.
    """

    rights: Rights
    hides: bool
    is_guest: bool = False

    @property
    def digest(self) -> str:
        """Text that identifies the view in all processes; "" if nothing is hidden."""
        return self.rights.digest if self.hides else ""

    def of(self, catalog: Catalog) -> Catalog:
        """Return the catalog as the caller sees it."""
        if self.is_guest:
            return GuestCatalog(catalog, self.rights)
        return visible(catalog, self.rights, only_notes=not self.hides)


class Authorization:
    """The rights of a caller, and what happens if they do not suffice.

    It also remembers what a response does not show its caller. So each request has its own.

    Args:
        principal: The caller; None while access control is off.
        mode: Mode of the cluster. In audit mode everything is allowed, but denials are counted.
        source: Source of the token, see `raftreg.http.access.authorizer.Token`.
        denials: Counts what the rights do not allow.

    Attributes:
        rights: Rights for filters: those to everything unless the mode is `ENFORCE`.
        source: See the argument.
        changed_index: Index of the last change of the caller's rights, which responses must not go
            below. 0 if rights do not matter now.
        reads_catalog: The caller may read all services and nodes.
    """

    __slots__ = (
        "_catalog",
        "_denials",
        "_enforces",
        "_hidden",
        "changed_index",
        "principal",
        "reads_catalog",
        "rights",
        "source",
    )

    def __init__(
        self, principal: Principal | None, mode: Mode, source: str, denials: Denials | None
    ) -> None:
        self.principal = principal
        self.source = source
        self.reads_catalog = principal is None or principal.rights.reads_catalog
        self._denials = denials
        self._enforces = mode is Mode.ENFORCE and principal is not None
        self.rights: Rights = (
            principal.rights if principal is not None and self._enforces else EVERYTHING
        )
        self.changed_index = (
            principal.changed_index if principal is not None and self._enforces else 0
        )
        self._catalog: Catalog | None = None
        self._hidden: dict[tuple[Resource, Level], Missing] = {}

    def anew(self) -> Authorization:
        """Return the same authorization for another response."""
        mode = Mode.ENFORCE if self._enforces else Mode.AUDIT
        return Authorization(self.principal, mode, self.source, self._denials)

    def in_datacenter(self, name: str) -> Authorization:
        """Return the caller's authorization for the data of a joined datacenter."""
        if self.principal is None:
            return self
        mode = Mode.ENFORCE if self._enforces else Mode.AUDIT
        return Authorization(self.principal.in_datacenter(name), mode, self.source, self._denials)

    def for_timeline(self) -> Authorization:
        """Return whose changes the caller sees: with `acl` read, all that no rule denies to it."""
        token = self.principal
        if token is None or self.is_guest or not token.rights.allows(Resource.ACL, "", Level.READ):
            return self
        wide = msgspec.structs.replace(token, rights=token.rights.reading_by_default())
        return Authorization(
            wide, Mode.ENFORCE if self._enforces else Mode.AUDIT, self.source, None
        )

    # -- one object ----------------------------------------------------------------------------

    def has(self, resource: Resource, name: str, level: Level) -> bool:
        """Return whether the caller has a permission, without counting a denial."""
        return self.principal is None or self.principal.rights.allows(resource, name, level)

    def allows(self, resource: Resource, name: str, level: Level) -> bool:
        """Return whether the caller has a permission. Count a denial.

        In audit mode the result is always True.
        """
        principal = self.principal
        if principal is None or principal.rights.allows(resource, name, level):
            return True
        return self._deny(principal, Missing(resource, name, level))

    def require(
        self,
        resource: Resource,
        name: str,
        level: Level,
        told: tuple[Resource, str] | None = None,
        *,
        strict: bool = False,
    ) -> None:
        """Check a permission; see `allows`.

        Args:
            resource: Kind of the object.
            name: Its name.
            level: The level of access.
            told: Resource and name for the error text, if the caller need not know those of the
                object.
            strict: Refuse also in audit mode.

        Raises:
            PermissionDenied: The caller does not have it, and the mode is `ENFORCE`.
        """
        allowed = self.allows(resource, name, level)
        if not allowed or (strict and not self.has(resource, name, level)):
            raise self._refusal(*(told or (resource, name)), level)

    @property
    def is_dormant(self) -> bool:
        """True if rights are enforced, and the token belongs to a long-absent host."""
        return self._enforces and self.principal is not None and self.principal.is_dormant

    def require_identity(self, service: str) -> None:
        """Check that the caller may have the certificate of a service; see `require`."""
        self.require(Resource.SERVICE, service, Level.WRITE)
        if self.is_dormant:
            raise PermissionDenied(
                "Permission denied: the host of this token has long been absent: start its agent"
            )

    def require_placement(self, node: str) -> None:
        """Check that the caller may put an instance or a check on a node; see `require`.

        The owner of a service needs `node:write`. A host runs checks with its own access to the
        network, and shows their output; and an instance takes an id from the host's programs.
        """
        if self.principal is not None and self.principal.is_owner:
            self.require(Resource.NODE, node, Level.WRITE)

    def require_below(self, resource: Resource, prefix: str, level: Level) -> None:
        """Check a permission for all names with a prefix, existing or not.

        Raises:
            PermissionDenied: See `require`.
        """
        principal = self.principal
        if principal is None or principal.rights.allows_below(resource, prefix, level):
            return
        if not self._deny(principal, Missing(resource, prefix, level, below=True)):
            raise self._refusal(resource, prefix, level)

    def _deny(self, principal: Principal, missing: Missing) -> bool:
        """Count a denial. Return whether the request goes on nevertheless.

        In audit mode agents report their own needs themselves, so that they leave the list as soon
        as they are met.
        """
        if self._denials is not None and (self._enforces or self.source != AGENT_SOURCE):
            self._denials.count(principal, self.source, missing)
        return not self._enforces

    def _refusal(self, resource: Resource, name: str, level: Level) -> PermissionDenied:
        assert self.principal is not None
        if self._denials is not None and self.source != AGENT_SOURCE:
            self._denials.refused(self.principal, resource, level)
        return PermissionDenied(denial_text(self.principal, resource, name, level))

    # -- rows of a response --------------------------------------------------------------------

    def shows(self, resource: Resource, name: str) -> bool:
        """Return whether a row of a response is shown to the caller.

        The response then has the header that tells about hidden rows (`head`).
        """
        if self.has(resource, name, Level.READ):
            return True
        self._note(Missing(resource, name, Level.READ))
        return not self._enforces

    def only[R](self, resource: Resource, rows: list[R], name_of: Callable[[R], str]) -> list[R]:
        """Return the rows of a list that are shown to the caller; see `shows`."""
        if self.principal is None:
            return rows
        return [row for row in rows if self.shows(resource, name_of(row))]

    def key_ranges(self, keys: KVStore, wanted: Sequence[KeyRange]) -> Sequence[KeyRange]:
        """Return the parts of some ranges that a list shows to the caller; see `shows`."""
        if self.principal is None:
            return wanted
        readable = [
            part for span in wanted for part in within(self.principal.rights.readable_keys, span)
        ]
        others = gaps(readable)
        for key in keys.select(part for span in wanted for part in within(others, span)).ends:
            self.shows(Resource.KEY, key)  # the keys between them have their common prefix
        return readable if self._enforces else wanted

    def visible(self, catalog: Catalog) -> Catalog:
        """Return a catalog with the rows that the caller may see.

        Only the reads of the last one are remembered: that of the response.
        """
        if (view := self.view) is None:
            return catalog
        self._catalog = view.of(catalog)
        return self._catalog

    def note_topics(self, catalog: Catalog, topics: Iterable[Topic]) -> None:
        """Remember the services and nodes that a query names, if the caller may not see them.

        So the response does not tell whether they exist.
        """
        if self.view is not None:
            for topic in topics:
                if (named := named_by(catalog, topic)) is not None:
                    self.shows(*named)

    @property
    def key(self) -> View | None:
        """Part of the key of responses to this caller; None while access control is off."""
        principal = self.principal
        return None if principal is None else View(principal.rights, self._enforces, self.is_guest)

    @property
    def is_guest(self) -> bool:
        """True if the caller is in another datacenter, and access control is on."""
        return self.principal is not None and self.principal.limit is not None

    @property
    def view(self) -> View | None:
        """The same for responses from a `visible` catalog; None if it is the complete one.

        Callers with equal views share responses.
        """
        return None if self.reads_catalog and not self.is_guest else self.key

    def _note(self, missing: Missing) -> None:
        """Remember a hidden row. Several of a kind count as a missing right to their prefix."""
        key = (missing.resource, missing.level)
        known = self._hidden.setdefault(key, missing)
        if known != missing:
            prefix = _common_prefix(known.name, missing.name)
            self._hidden[key] = Missing(missing.resource, prefix, missing.level, below=True)

    def hidden(self) -> tuple[Missing, ...]:
        """Return the permissions without which the response lacks rows."""
        if self._catalog is not None:
            for resource, name in forbidden_ends(self._catalog):  # as in `key_ranges`
                self._note(Missing(resource, name, Level.READ))
        return tuple(self._hidden.values())

    def forget_hidden(self) -> None:
        """Forget hidden rows, before the response is made anew."""
        self._catalog = None
        self._hidden.clear()

    def adopt(self, hidden: Iterable[Missing]) -> None:
        """Take over the result of `hidden` from the caller for whom a response was rendered."""
        for missing in hidden:
            self._note(missing)

    def head(self) -> bytes:
        """Return the header line that tells about hidden rows; b"" if there are none.

        As in Consul, anonymous callers do not get it: it tells that something exists.
        """
        if self.principal is None or self.principal.is_anonymous or not self._enforces:
            return b""
        return FILTERED if self.hidden() else b""

    def count_hidden(self) -> None:
        """Count the hidden rows of the response as denials. An agent itself needs none of them."""
        if self.principal is not None and self.source != AGENT_SOURCE:
            for missing in self.hidden():
                self._deny(self.principal, missing)


#: Authorization of every request while access control is off.
UNCHECKED: Final = Authorization(None, Mode.OFF, "none", None)
#: The authorization of a request, set by the middleware while access control is on.
AUTHORIZATION = web.RequestKey("AUTHORIZATION", Authorization)


def authorization_of(request: web.Request) -> Authorization:
    """Return the authorization of a request."""
    found: Authorization = request.get(AUTHORIZATION, UNCHECKED)
    return found


def denial_text(principal: Principal, resource: Resource, name: str, level: Level) -> str:
    """Return Consul's text for a missing permission."""
    of = "" if resource in UNNAMED else f' on "{name}"'
    lacks = f"lacks permission '{resource.value}:{level.name.lower()}'{of}"
    if limit := principal.limit:
        if limit.rights.allows(resource, name, level):
            return f"Permission denied: the token {lacks} in {limit.by}"
        return (
            f"Permission denied: {limit.by} does not grant {resource.value}:{level.name.lower()}"
            f"{of} to {limit.to}; see raftreg datacenter update"
        )
    if principal.is_anonymous:
        return (
            f"Permission denied: anonymous token {lacks}. The anonymous token is used implicitly "
            "when a request does not specify a token."
        )
    if principal.description.startswith(LOOKUPS_ON):
        return f"Permission denied: a request without a token (see `raftreg grant --help`) {lacks}"
    return f"Permission denied: token with AccessorID '{principal.accessor}' {lacks}"


def _common_prefix(first: str, second: str) -> str:
    pairs = takewhile(lambda pair: pair[0] == pair[1], zip(first, second, strict=False))
    return "".join(char for char, _ in pairs)
