"""DNS shows only what its identity may read, also from the packet cache."""

from random import Random

import dns.message
import dns.rcode

from raftreg.config import DnsSettings
from raftreg.core.access.rights import Level, Resource, Rights, Rule
from raftreg.dns.answer import Transport
from raftreg.dns.backends import Backends
from raftreg.dns.responder import Responder
from raftreg.dns.visible_view import DnsRights, VisibleView
from raftreg.runtime.clock import SystemClock
from tests.dns.catalogs import sample

NODES = Rule(Resource.NODE, "", True, Level.READ)
WEB_ONLY = Rights((NODES, Rule(Resource.SERVICE, "web", False, Level.READ)), Level.DENY)


class Dns:
    """A DNS responder whose rights a test changes."""

    def __init__(self) -> None:
        self.built = sample()
        self.rights: DnsRights | None = None
        self.view = VisibleView(lambda: self.built.catalog, lambda: self.rights)
        responder = Responder(
            self.view.catalog, DnsSettings(), Backends(), SystemClock(), Random(1)
        )
        self.responder = responder.for_transport(Transport.UDP)

    def allow(self, rights: DnsRights | None) -> None:
        """Change the rights."""
        self.rights = rights
        self.view.refresh()

    def answers(self, name: str) -> int | None:
        """Return the number of addresses for a service; None if it does not exist."""
        query = dns.message.make_query(f"{name}.service.consul.", "A")
        found = self.responder.respond(query.to_wire())
        assert isinstance(found, bytes)
        reply = dns.message.from_wire(found)
        if reply.rcode() == dns.rcode.NXDOMAIN:
            return None
        return sum(len(one) for one in reply.answer)


def test_a_service_without_permission_does_not_exist() -> None:
    """A change of the rights counts at once, for names that the cache knows, too."""
    asked = Dns()
    assert (asked.answers("web"), asked.answers("own")) == (3, 1)
    asked.allow(DnsRights(WEB_ONLY, enforced=True))
    assert (asked.answers("web"), asked.answers("own")) == (3, None)
    asked.allow(DnsRights(Rights((NODES,), Level.DENY), enforced=True))
    assert (asked.answers("web"), asked.answers("own")) == (None, None)
    asked.allow(None)
    assert (asked.answers("web"), asked.answers("own")) == (3, 1)


def test_changes_of_the_catalog_are_seen() -> None:
    """The visible part is the same object, with the present index."""
    asked = Dns()
    asked.allow(DnsRights(WEB_ONLY, enforced=True))
    assert asked.answers("web") == 3
    asked.built.remove_service("n3", "web")
    assert asked.answers("web") == 2
    assert asked.view.catalog() is asked.view.catalog()


def test_in_audit_mode_denials_are_told_once() -> None:
    """All names are resolved."""
    asked = Dns()
    asked.allow(DnsRights(WEB_ONLY, enforced=False))
    assert asked.answers("own") == 1
    assert (Resource.SERVICE, "own") in asked.view.new_denials()
    assert asked.answers("own") == 1
    assert asked.view.new_denials() == []
