"""Which servers belong to the cluster of an agent, and when the agent may move."""

import pytest

from raftreg.remote.known_servers import KnownServers, Member
from raftreg.remote.own_cluster import OwnCluster
from raftreg.schema.servers import Identity

BALANCER = "http://balancer:8500"
MEMBERS = [Member(name, f"http://{name}:8500") for name in "abc"]


def own_cluster(cluster="own", members=MEMBERS):
    known = KnownServers([BALANCER])
    known.learn(members)
    own = OwnCluster(known)
    own.id = cluster
    return own


def other(*hosts, knows_leader=True):
    addresses = frozenset(f"{host}:8500" for host in hosts)
    return Identity("x", knows_leader, "other", addresses=addresses)


@pytest.mark.parametrize(
    ("identity", "admitted", "cluster"),
    [
        pytest.param(Identity("new", True, "own"), True, "own", id="a new member"),
        pytest.param(Identity("a", True, "restored"), True, "restored", id="a restore"),
        pytest.param(Identity("a", True), True, "own", id="a member without the id"),
        pytest.param(Identity("x", True, "next", frozenset({"own"})), True, "next", id="recovery"),
        pytest.param(Identity("x", False, "next", frozenset("a")), True, "own", id="no leader yet"),
        pytest.param(Identity("x", True, "next", frozenset("y")), False, "own", id="not ours"),
        pytest.param(Identity("x", False), False, "own", id="an empty server"),
        pytest.param(other(), False, "own", id="another cluster"),
    ],
)
def test_admission(identity, admitted, cluster):
    own = own_cluster()
    assert (own.observe(BALANCER, identity, ""), own.id) == (admitted, cluster)


def test_the_first_cluster_with_a_leader_counts():
    own = own_cluster("", ())
    assert own.observe(BALANCER, other(knows_leader=False), "")
    assert own.observe(BALANCER, Identity("a", True, "own"), "")
    assert not own.observe(BALANCER, other(), "")


@pytest.mark.parametrize(
    ("identity", "moves"),
    [
        (other("a", "b", "z"), True),
        (other("a", "b", "c", knows_leader=False), False),
        (other("a", "y", "z", "[malformed"), False),
    ],
)
def test_behind_a_load_balancer_the_listed_addresses_show_a_rebuild(identity, moves):
    own = own_cluster()
    own.observe(BALANCER, identity, "")
    assert own.may_move_to(BALANCER) == moves


def test_rebuilt_servers_that_list_no_addresses_count_where_they_answer():
    own = own_cluster()
    for member, moves in zip(MEMBERS, (False, True, True), strict=True):
        own.observe(member.url, other(), "")
        assert own.may_move_to(member.url) == moves


def test_join_stands_for_members_without_addresses():
    own = own_cluster(members=[Member("a", "")])
    own.observe(BALANCER, other(), "")
    assert own.may_move_to(BALANCER)


def test_a_list_without_the_id_prefers_its_members():
    """All of them may have been replaced while the agent was down."""
    own = own_cluster("")
    assert not own.observe(BALANCER, other(), "")
    assert own.may_move_to(BALANCER)
    assert own.observe(MEMBERS[0].url, Identity("a", True, "own"), "")
    assert not own.may_move_to(BALANCER)


def test_replaced_servers_that_still_serve_are_named_but_never_used():
    own = own_cluster()
    own._known.replaced, own.may_move = frozenset({"other"}), True
    assert not own.observe(BALANCER, other("a", "b", "c"), "")
    assert not own.may_move_to(BALANCER)
    assert list(own.problems("n1", in_contact=True)) == []
    (problem,) = own.problems("n1", in_contact=False)
    assert problem.fact == f"n1 refuses servers that a recovery has replaced: {BALANCER}."
    assert "operator recover" in problem.remedy
