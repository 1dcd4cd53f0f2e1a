"""Collect the DNS records for a question from a view of the catalog and external data. Pure."""

import re
import sys
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from random import Random
from typing import assert_never

import dns.name
import dns.rdatatype
import dns.rrset
import msgspec

from raftreg.caches import KIB, memo
from raftreg.config import DnsSettings
from raftreg.core.catalog.addresses import canonical
from raftreg.core.catalog.table import Catalog
from raftreg.core.datacenters.records import NAME_PATTERN
from raftreg.core.mesh.reads import topics_health_connected
from raftreg.core.reads import topics_health_service
from raftreg.dns import records
from raftreg.dns.datacenters import RemoteNamer, RemoteSource, directory_in
from raftreg.dns.drafts import Draft, Question, ServiceTtls, Zone
from raftreg.dns.external_data import (
    HOSTS_MAX,
    ExternalData,
    Failed,
    LookupKind,
    QueryKey,
    RowsKey,
    host_key,
)
from raftreg.dns.lookup import CatalogLookup, Row, is_served
from raftreg.dns.question import (
    AddressName,
    Apex,
    ConnectName,
    EmptyNonTerminal,
    IngressName,
    IPAddress,
    Lookup,
    NameServer,
    NodeName,
    OtherDomain,
    QueryName,
    ReverseName,
    ServiceName,
    UnknownName,
    VirtualName,
    read_name,
)
from raftreg.dns.visible_view import visible_in
from raftreg.model import SERVER_SERVICE, Node
from raftreg.runtime.slices import listed
from raftreg.runtime.steps import Steps

NAME_SERVERS_MAX = 3
CNAME_CHAIN_MAX = 3
#: Records that are made at once. The others are left to `Draft.rest`.
AT_ONCE_MAX = 96
#: Instances that are looked up in the time of one record.
_ROWS_OF_RECORD = 16
REVERSE_NAMES_MAX = 64

A, AAAA, ANY = dns.rdatatype.A, dns.rdatatype.AAAA, dns.rdatatype.ANY
SRV, TXT, NS, SOA, PTR = (
    dns.rdatatype.SRV,
    dns.rdatatype.TXT,
    dns.rdatatype.NS,
    dns.rdatatype.SOA,
    dns.rdatatype.PTR,
)


class Collector:
    """Collects records by one set of settings.

    `Answerer` makes messages of its drafts.

    Args:
        settings: DNS settings.
        rng: Shuffles instances.
        wall: Returns seconds since the epoch, for the serial of SOA records.
        datacenter: This datacenter.
        remote: Has the other datacenters.
    """

    def __init__(
        self,
        settings: DnsSettings,
        rng: Random,
        wall: Callable[[], float],
        datacenter: str,
        remote: RemoteSource | None = None,
    ) -> None:
        self._settings = settings
        self._rng = rng
        self._wall = wall
        self._datacenter = datacenter.lower()
        self._remote = remote
        self._zone_in = memo("dns_names", 128 * KIB)(self._make_zone)
        self._ttls = ServiceTtls(settings.service_ttl, settings.service_ttl_s)
        self._catalog_lookup = CatalogLookup()
        domains = [settings.domain, *([settings.alt_domain] if settings.alt_domain else [])]
        zones = [
            Zone(domain, records.Namer(domain, datacenter))
            for domain in map(dns.name.from_text, domains)
        ]
        self._main = zones[0]
        #: The longest first, since one zone may be inside the other.
        self._zones = sorted(zones, key=lambda zone: len(zone.domain), reverse=True)

    def zone(self, name: dns.name.Name) -> Zone:
        """Return the zone of a name; the main zone for a name outside of all zones."""
        for zone in self._zones:
            if name.is_subdomain(zone.domain):
                return zone
        return self._main

    def collect(
        self,
        name: dns.name.Name,
        rdtype: dns.rdatatype.RdataType,
        view: Catalog,
        external: ExternalData,
        *,
        recursive: bool,
        answers_max: int = sys.maxsize,
    ) -> Draft | None:
        """Collect the records for a question; None when it belongs to another domain.

        A draft without answers still needs the SOA record of its zone.
        """
        question = Question(
            name, rdtype, view, view, external, self.zone(name), recursive, answers_max
        )
        draft = Draft()
        return draft if self._collect(draft, question) else None

    def soa(self, zone: Zone) -> dns.rrset.RRset:
        """Return the current SOA record of a zone."""
        settings = self._settings
        times = (
            settings.soa_refresh_s,
            settings.soa_retry_s,
            settings.soa_expire_s,
            settings.soa_min_ttl_s,
        )
        return records.soa(zone.domain, int(self._wall()), times)

    def _collect(self, draft: Draft, question: Question) -> bool:
        """Add the records for a question to a draft; False when it belongs to another domain."""
        lookup, datacenter = read_name(question.name, question.zone.domain)
        if datacenter in ("", self._datacenter):
            return self._look_up(draft, question, lookup)
        known = draft.directory = directory_in(self._remote)
        if datacenter == known.name:
            self._look_up(draft, self._in(question, datacenter), lookup)
        elif datacenter in known.peers:
            self._elsewhere(draft, self._in(question, datacenter), lookup, datacenter)
        else:
            draft.exists = False
        return True

    def _look_up(self, draft: Draft, question: Question, lookup: Lookup) -> bool:  # noqa: C901
        """Do as `_collect` for a parsed name, from `question.view`."""
        match lookup:
            case ServiceName() | ConnectName():
                _begin(draft, self._service(draft, question, lookup))
            case IngressName() | QueryName():
                self._external(draft, question, _query_key(lookup))
            case VirtualName():
                _begin(draft, self._virtual(draft, question, lookup))
            case NodeName():
                self._node(draft, question, lookup)
            case AddressName():
                self._add_address(draft, question, lookup.address, self._settings.node_ttl_s)
            case ReverseName():
                return self._reverse(draft, question, lookup.address)
            case Apex() | NameServer():
                self._servers(draft, question, lookup)
            case EmptyNonTerminal() | UnknownName():
                draft.exists = isinstance(lookup, EmptyNonTerminal)
            case OtherDomain():
                return False
            case _:
                assert_never(lookup)
        return True

    # -- other datacenters ---------------------------------------------------------------------

    def _elsewhere(self, draft: Draft, question: Question, lookup: Lookup, datacenter: str) -> None:
        """Answer for a joined datacenter. Without its rows the draft fails."""
        if isinstance(lookup, IngressName | QueryName):
            self._external(draft, question, _query_key(lookup, datacenter))
            return
        if not isinstance(lookup, ServiceName | ConnectName | VirtualName | NodeName):
            self._look_up(draft, question, lookup)
            return
        key = RowsKey(
            datacenter, "node" if isinstance(lookup, NodeName) else "service", lookup.name
        )
        rows = question.external.rows.get(key)
        if self._remote and key not in question.external.rows and len(draft.missing) < HOSTS_MAX:
            rows = self._remote.find(datacenter, key.kind, key.name)
            if rows is None:
                draft.missing[key] = None
        if rows is None:
            draft.failed = True
            return
        view = visible_in(question.own_view, datacenter, rows.catalog)
        self._look_up(draft, msgspec.structs.replace(question, view=view), lookup)
        draft.usage, draft.topics = rows.usage, draft.topics and ()

    def _in(self, question: Question, datacenter: str) -> Question:
        """Return a question whose answers have the names of a datacenter."""
        known = directory_in(self._remote)
        setting = known.peers[datacenter].setting.lower() if datacenter in known.peers else ""
        zone = self._zone_in(question.zone.domain, datacenter, setting, known.name)
        return msgspec.structs.replace(question, zone=zone)

    def _make_zone(self, domain: dns.name.Name, datacenter: str, setting: str, own: str) -> Zone:
        if datacenter in (own, self._datacenter):
            return Zone(domain, records.Namer(domain, datacenter))
        ours = None if own == self._datacenter else self._datacenter
        domains = [zone.domain for zone in self._zones]
        return Zone(domain, RemoteNamer(domain, datacenter, domains, setting, ours))

    def _after_failover(self, question: Question, asked: str, found: str) -> Question:
        """Return the question for the datacenter in which a prepared query has found instances.

        Args:
            question: The question.
            asked: The datacenter that has executed the query; "" for this one.
            found: The name in its result, which is untrusted. It calls itself by its setting.
        """
        peer = directory_in(self._remote).peers.get(asked)
        is_same = found == self._datacenter if peer is None else found == peer.setting.lower()
        return (
            question if is_same or not re.match(NAME_PATTERN, found) else self._in(question, found)
        )

    # -- services ------------------------------------------------------------------------------

    def _service(
        self, draft: Draft, question: Question, lookup: ServiceName | ConnectName
    ) -> Steps[None]:
        """Answer with the healthy instances of a service, in random order."""
        catalog, view = self._catalog_lookup, question.view
        only_passing = self._settings.only_passing
        if isinstance(lookup, ConnectName):
            draft.topics = topics_health_connected(lookup.name)
            found = catalog.connect_instances(view, lookup.name, only_passing=only_passing)
        else:
            draft.topics = topics_health_service(lookup.name)
            found = catalog.instances(view, lookup.name, lookup.tag, only_passing=only_passing)
        rows: list[Row] = found if isinstance(found, list) else (yield from listed(found))
        self._rng.shuffle(rows)
        draft.shuffles = True
        yield from self._add_instances(draft, question, rows, self._ttls.of(lookup.name))

    def _external(self, draft: Draft, question: Question, key: QueryKey) -> None:
        """Answer with the result of a prepared query or a gateway lookup, in its order."""
        if key not in question.external.queries:
            draft.missing[key] = None
            draft.failed = True
            return
        found = question.external.queries[key]
        match found:
            case None:
                draft.exists = False
            case Failed():
                draft.failed = True
            case _:
                ttl_s = self._ttls.of(found.service.lower()) if found.ttl_s is None else found.ttl_s
                rows = [(row.instance, row.node, row.status) for row in found.rows]
                if key.kind is LookupKind.INGRESS:
                    rows = self._healthy(rows)
                question = self._after_failover(question, key.datacenter, found.datacenter.lower())
                _begin(draft, self._add_instances(draft, question, rows, ttl_s))

    def _healthy(self, rows: list[Row]) -> list[Row]:
        """Return the healthy instances in random order."""
        only_passing = self._settings.only_passing
        found = [row for row in rows if is_served(row[2], only_passing=only_passing)]
        self._rng.shuffle(found)
        return found

    def _add_instances(
        self, draft: Draft, question: Question, rows: list[Row], ttl_s: int
    ) -> Iterator[None]:
        """Answer with these instances, in this order. Without any, the name does not exist."""
        draft.exists = bool(rows)
        draft.work += len(rows) // _ROWS_OF_RECORD
        add = self._add_srvs if question.rdtype == SRV else self._add_addresses
        return add(draft, question, rows, ttl_s)

    def _add_srvs(
        self, draft: Draft, question: Question, rows: list[Row], ttl_s: int
    ) -> Iterator[None]:
        """Add an SRV record for each instance, in steps.

        Of those with the same node, address and port, only the one with the highest weight counts.
        """
        found: dict[object, Row] = {}
        for row in rows:
            instance, node, _ = row
            key = (canonical(instance.address or node.address), instance.port, node.name)
            if key not in found or _weight(row) > _weight(found[key]):
                found[key] = row
        for row in found.values():
            target = question.zone.namer.target(row[0], row[1], question.name)
            if target is not None:
                yield from self._add_srv(draft, question, row, target, ttl_s)
            if len(draft.answers) > question.answers_max:
                return
            yield

    def _add_addresses(
        self, draft: Draft, question: Question, rows: list[Row], ttl_s: int
    ) -> Iterator[None]:
        """Add each address of the instances once, in steps; without any, one host name."""
        aliases: list[dns.name.Name] = []
        seen: set[IPAddress] = set()
        for instance, node, _ in rows:
            yield
            target = question.zone.namer.target(instance, node, question.name)
            if target is not None and target.address is None:
                aliases.append(target.name)
            elif target is not None and target.address and target.address not in seen:
                seen.add(target.address)
                self._add_address(draft, question, target.address, ttl_s)
                count = len(draft.answers)
                if count > question.answers_max or 0 < self._settings.a_record_limit <= count:
                    return
        if aliases and not draft.answers and question.rdtype in (A, AAAA, ANY):
            # A name has one CNAME or none (RFC 1034, 3.6.2); addresses are the better answer.
            yield from self._add_cname(
                draft, question, self._choose_alias(question, aliases), ttl_s
            )

    def _add_srv(
        self, draft: Draft, question: Question, row: Row, target: records.Target, ttl_s: int
    ) -> Steps[None]:
        """Add an SRV record for an instance, with the addresses of its target."""
        instance, node, _ = row
        answer = records.srv(question.name, ttl_s, _weight(row), instance.port, target.name)
        extras = yield from self._target_records(draft, question, target, node, ttl_s)
        draft.add(answer, *extras)

    def _choose_alias(self, question: Question, aliases: list[dns.name.Name]) -> dns.name.Name:
        """Choose one of several host names.

        A name that was looked up already is preferred, or each round would need another lookup.
        """
        for alias in aliases if question.external.hosts else ():
            for rdtype in (A, AAAA):
                if question.external.hosts.get(host_key(alias, rdtype)):
                    return alias
        fetched = {key.name for key in question.external.rows}
        for alias in aliases if fetched else ():
            if getattr(read_name(alias, self.zone(alias).domain)[0], "name", None) in fetched:
                return alias
        return aliases[0]

    def _target_records(
        self, draft: Draft, question: Question, target: records.Target, node: Node, ttl_s: int
    ) -> Steps[list[dns.rrset.RRset]]:
        """Return the additional records of an SRV answer: target addresses, node metadata.

        With a host name as target, the draft can't be cached and may need further lookups.
        """
        if target.address is not None:
            extras = [records.address_record(target.name, ttl_s, target.address)]
        else:
            draft.topics = None
            extras = yield from self._host_records(draft, question, target.name, (A, AAAA), ttl_s)
        if self._settings.node_meta_txt:
            owner = question.zone.namer.of_node(node.name)
            if owner is not None:
                extras.extend(records.txt(owner, self._settings.node_ttl_s, node.meta))
        return extras

    def _virtual(self, draft: Draft, question: Question, lookup: VirtualName) -> Steps[None]:
        """Answer with the virtual addresses of a service. A service may exist without any."""
        addresses = yield from self._catalog_lookup.virtual(question.view, lookup.name)
        draft.exists = addresses is not None
        for address in addresses or ():
            self._add_address(draft, question, address, self._settings.node_ttl_s)
            yield

    # -- host names ----------------------------------------------------------------------------

    def _add_cname(
        self, draft: Draft, question: Question, target: dns.name.Name, ttl_s: int
    ) -> Steps[None]:
        """Answer with a CNAME record and the known records of its target."""
        draft.topics = None
        draft.add(records.cname(question.name, ttl_s, target))
        rdtypes = (A, AAAA) if question.rdtype == ANY else (question.rdtype,)
        for answer in (yield from self._host_records(draft, question, target, rdtypes, ttl_s)):
            if answer.name != question.name:  # ends a loop of CNAMEs
                draft.add(answer)

    def _host_records(
        self,
        draft: Draft,
        question: Question,
        name: dns.name.Name,
        rdtypes: Iterable[dns.rdatatype.RdataType],
        ttl_s: int,
    ) -> Steps[list[dns.rrset.RRset]]:
        """Return the records of a host name, from the view or from external lookups.

        Lookups that are still to be done are added to `draft.missing`.
        """
        zone = self.zone(name)
        found: list[dns.rrset.RRset] = []
        if name.is_subdomain(zone.domain):
            if draft.aliases < CNAME_CHAIN_MAX:
                for rdtype in rdtypes:
                    nested = Draft(draft.aliases + 1)
                    nested.missing = draft.missing
                    inner = msgspec.structs.replace(question.of(name, rdtype), zone=zone)
                    self._collect(nested, inner)
                    yield from _until_looked_up(nested)
                    draft.work += nested.work
                    found.extend(nested.answers)  # of a large service only the first ones
            return _without_duplicates(found)
        for rdtype in rdtypes:
            key = host_key(name, rdtype)
            known = question.external.hosts.get(key)
            if known is None and question.recursive and len(draft.missing) < HOSTS_MAX:
                draft.missing[key] = None
            found.extend(records.with_ttl(one, min(one.ttl, ttl_s)) for one in known or ())
        return _without_duplicates(found)

    # -- the rest ------------------------------------------------------------------------------

    def _node(self, draft: Draft, question: Question, lookup: NodeName) -> None:
        """Answer with the address and metadata of a node.

        A node whose address is a host name gives a CNAME, and nothing beside it.
        """
        draft.topics = (("nodes", ""),)
        node = question.view.node_named(lookup.name)
        if node is None:
            draft.exists = False
            return
        ttl_s = self._settings.node_ttl_s
        target = question.zone.namer.node_target(node)
        if target is not None and target.address is not None:
            self._add_address(draft, question, target.address, ttl_s)
        elif (
            target is not None
            and target.name != question.name
            and question.rdtype in (A, AAAA, ANY)
        ):
            _begin(draft, self._add_cname(draft, question, target.name, ttl_s))
            return  # a CNAME has no other records beside it
        texts = records.txt(question.name, ttl_s, node.meta)
        if question.rdtype in (TXT, ANY):
            for text in texts:
                draft.add(text)
        elif draft.answers and self._settings.node_meta_txt:
            draft.extras[-1].extend(texts)

    def _add_address(
        self, draft: Draft, question: Question, address: IPAddress, ttl_s: int
    ) -> None:
        """Add an A or AAAA record if the question is for this type, or for ANY."""
        if question.rdtype in (ANY, A if address.version == 4 else AAAA):
            draft.add(records.address_record(question.name, ttl_s, address))

    def _reverse(self, draft: Draft, question: Question, address: IPAddress) -> bool:
        """Answer with the names of an address.

        Returns:
            False when the address is unknown and a recursor may know it.
        """
        namer = self._main.namer
        nodes = self._catalog_lookup.nodes_at(question.view, address)
        if nodes:
            targets = [namer.of_node(one) for one in islice(nodes, REVERSE_NAMES_MAX)]
        else:
            services = self._catalog_lookup.services_at(question.view, address)
            targets = [namer.of_service(one) for one in islice(services, REVERSE_NAMES_MAX)]
        names = [target for target in targets if target is not None]
        if question.rdtype in (PTR, ANY):
            for target in names:
                draft.add(records.ptr(question.name, self._settings.node_ttl_s, target))
        draft.exists = bool(names)
        return bool(names) or not question.recursive

    def _servers(self, draft: Draft, question: Question, lookup: Apex | NameServer) -> None:
        """Answer for the domain itself, or for `ns`, the primary name server in SOA records."""
        found, ttl_s = self._name_servers(question), self._settings.node_ttl_s
        if isinstance(lookup, NameServer):
            for _, address in found:
                self._add_address(draft, question, address, ttl_s)
            return
        if question.rdtype not in (NS, SOA, ANY):
            return
        targets = [one for one, _ in found] or [dns.name.from_text("ns", question.zone.domain)]
        servers = [records.ns(question.name, ttl_s, target) for target in targets]
        draft.additional = [records.address_record(one, ttl_s, address) for one, address in found]
        if question.rdtype == NS:
            for server in servers:
                draft.add(server)
        else:
            draft.add(self.soa(question.zone))
            draft.authority.extend(servers)

    def _name_servers(self, question: Question) -> list[tuple[dns.name.Name, IPAddress]]:
        """Return names and addresses of up to `NAME_SERVERS_MAX` servers of the cluster."""
        rows = self._catalog_lookup.instances(question.view, SERVER_SERVICE, "", only_passing=False)
        found = list(filter(None, rows))
        self._rng.shuffle(found)
        targets = {
            target.name: target.address
            for target in (question.zone.namer.node_target(node) for _, node, _ in found)
            if target is not None and target.address is not None
        }
        return list(targets.items())[:NAME_SERVERS_MAX]


def _begin(draft: Draft, steps: Iterator[None]) -> None:
    """Run the first steps of a draft, and leave any others to `Draft.rest`."""
    for count, _ in enumerate(steps):
        if max(draft.work, count // 2) > AT_ONCE_MAX:
            draft.rest = steps
            return


def _until_looked_up(draft: Draft) -> Steps[None]:
    """Continue a draft until it has the records that are made at once."""
    if draft.rest is not None and not draft.work:
        for _ in draft.rest:
            if draft.work > AT_ONCE_MAX:
                return
            yield


def _without_duplicates(found: Iterable[dns.rrset.RRset]) -> list[dns.rrset.RRset]:
    """Drop repeated records: the same CNAME may come with both A and AAAA."""
    return list({(one.name, one.rdtype, one[0]): one for one in found}.values())


def _query_key(lookup: QueryName | IngressName, datacenter: str = "") -> QueryKey:
    kind = LookupKind.QUERY if isinstance(lookup, QueryName) else LookupKind.INGRESS
    return QueryKey(lookup.name, kind, datacenter)


def _weight(row: Row) -> int:
    instance, _, status = row
    return records.weight(instance, status)
