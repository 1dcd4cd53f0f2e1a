"""A follower does not repeat an acknowledgement at once, but replies to each heartbeat."""

from raftreg.raft.network.wire import decode_message
from tests.raft.lab import EnvelopeLab


def test_a_write_is_acknowledged_once_and_a_lost_reply_is_repeated():
    lab = EnvelopeLab("ABC")
    lab.elect("A", "BC")
    lab.flow("ABC")
    lab.write("A", "k")
    lab.tick("A", dt=0.0)
    lab.deliver("A", "B")
    assert lab.deliver("B", "A") == 1
    lab.deliver("A", "B")  # the commit index
    assert lab.values("B") == {"k": 1}
    assert lab.queues["B", "A"] == []

    lab.tick("A")
    lab.deliver("A", "B")
    reply = decode_message(lab.queues["B", "A"][-1])
    assert (reply["success"], reply["next_node_idx"]) == (True, lab.last("A")[0] + 1)


def test_a_follower_that_returns_with_older_data_gets_the_entries_again():
    """Its disk was rolled back, for example with its virtual machine."""
    lab = EnvelopeLab("ABC")
    lab.elect("A", "BC")
    lab.flow("ABC")
    older = {name: lab.disks["B"].read(name) for name in lab.disks["B"].list()}
    lab.write("A", "k")
    lab.flow("ABC")
    lab.cut("A", "B")
    lab.crash("B")
    for name, content in older.items():
        lab.disks["B"].set_content(name, content)
    lab.start("B")
    lab.connect("A", "B")
    lab.flow("ABC")
    assert lab.values("B") == {"k": 1}
