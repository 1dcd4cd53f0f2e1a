"""The loop that ticks a node ends loudly, also when following the cluster fails."""

from typing import Any
from unittest.mock import Mock

from raftreg.raft.node_runner import NodeRunner
from raftreg.runtime.clock import SystemClock


async def test_an_error_after_a_tick_stops_the_node() -> None:
    """Otherwise the node would not be ticked again, and nobody would notice."""
    error = OSError("no space left on device")
    node: Any = Mock()
    node.tick_part.return_value, node.tick.return_value = None, 0.0
    runner = NodeRunner(SystemClock(), after_tick=Mock(side_effect=error))
    runner.start(node)
    runner.wake()
    assert (await runner.failed).__cause__ is error
    assert not runner.running
    node.stop.assert_called_once()
