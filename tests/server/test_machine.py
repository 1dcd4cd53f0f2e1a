"""Listeners of the state machine."""

from raftreg.core.commands import KVOp, KVVerb, Register, encode
from raftreg.model import Node
from raftreg.server.machine import RegistryMachine


def test_a_listener_that_ignores_keys_hears_of_entries_with_other_changes():
    machine, heard = RegistryMachine(), []

    def of_all(*_):
        heard.append("all")

    def apply_entry(*commands):
        heard.clear()
        for command in commands:
            machine.apply(encode(command), 0)
        machine.entry_applied(0)
        return heard

    machine.on_change(lambda *_: heard.append("others"), ignores_keys=True)
    machine.on_change(of_all)
    a, b, c = (KVOp(verb=KVVerb.SET, key=key) for key in "abc")
    assert apply_entry(a) == ["all"]
    assert apply_entry(b, Register(node=Node(name="n", address="10.0.0.1"))) == ["others", "all"]
    machine.remove_listener(of_all)
    assert apply_entry(c) == []
