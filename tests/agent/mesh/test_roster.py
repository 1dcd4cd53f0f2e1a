"""The list of proxies that use an agent has each process once."""

import msgspec

from raftreg.mesh.proxy_config import ConfigRequest, Wanted
from raftreg_agent.mesh.roster import GONE_S, Roster


def test_a_sidecar_that_was_registered_meanwhile_is_the_same() -> None:
    """It asks without an id at first; others of its service are others."""
    roster = Roster()
    first = ConfigRequest(service="web", instance="a")
    other = ConfigRequest(service="web", instance="b")
    known = msgspec.structs.replace(first, proxy_id="web-sidecar-proxy")
    for request in (first, other, known):
        roster.request_started(request, 1.0)
    roster.request_ended(first, "r1", 1.0)
    assert [(each.request.instance, each.request.proxy_id) for each in roster.present(1.0)] == [
        ("b", ""),
        ("a", "web-sidecar-proxy"),
    ]
    roster.request_ended(known, "r1", 2.0)
    roster.request_ended(other, "r1", 2.0)
    assert roster.present(3.0 + GONE_S) == []


def test_a_successor_stands_in_for_the_process_before_it() -> None:
    """A process with the same admin port and an open request is another one, in its own network."""
    roster = Roster()
    old, apart, new = (
        ConfigRequest(service="web", instance=each, admin="127.0.0.1:19000") for each in "abc"
    )
    roster.request_started(old, 1.0)
    roster.request_ended(old, "r1", 1.0)
    roster.request_started(apart, 1.0)
    roster.request_started(new, 2.0)
    assert [each.request.instance for each in roster.present(2.0)] == ["b", "c"]


def test_who_has_a_configuration_rests_before_the_next() -> None:
    """A proxy without a configuration, or with other upstreams, does not wait."""
    roster = Roster()
    first = ConfigRequest(service="web", instance="a")
    assert roster.request_started(first, 1.0) == 1.0
    roster.request_ended(first, "r1", 1.0, rests_until_s=1.5)
    following = msgspec.structs.replace(first, revision="r1")
    assert roster.request_started(following, 1.1) == 1.5
    roster.request_ended(following, "", 1.2, rests_until_s=1.6)
    more = msgspec.structs.replace(following, upstreams=(Wanted(name="api"),))
    assert roster.request_started(more, 1.3) == 1.3
    roster.request_ended(more, "r2", 1.3, rests_until_s=1.7)
    assert roster.request_started(first, 1.4) == 1.4


def test_a_refusal_is_news_once() -> None:
    """The agent's log names it when it is told for the first time."""
    roster = Roster()
    refusing = ConfigRequest(service="web", revision="r1", refused="r2", error="no")
    assert roster.is_new_refusal(refusing)
    roster.request_started(refusing, 1.0)
    assert not roster.is_new_refusal(refusing)
    assert not roster.is_new_refusal(ConfigRequest(service="web"))
    assert roster.is_new_refusal(msgspec.structs.replace(refusing, refused="r3"))


def test_a_request_without_an_admin_address_keeps_the_known_one() -> None:
    """Such a request only reads the configuration of a proxy; its metrics stay on the page."""
    roster = Roster()
    proxy = ConfigRequest(service="web", proxy_id="web-sidecar-proxy", admin="127.0.0.1:19000")
    roster.request_started(proxy, 1.0)
    roster.request_started(msgspec.structs.replace(proxy, admin=""), 2.0)
    assert [each.request.admin for each in roster.present(2.0)] == ["127.0.0.1:19000"]
