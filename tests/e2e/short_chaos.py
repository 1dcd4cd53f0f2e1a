"""Runs `raftreg` with short measurements, and with orders that hold for 4 seconds instead of 10.

It also allows all kinds of faults at the same time.
"""

from raftreg.mesh.chaos import gates, machine, measure
from raftreg.server.chaos import leader as chaos
from raftreg_cli.main import main

if __name__ == "__main__":
    measure.WINDOW_S = machine.SEEN_S_MIN = 1.0
    machine.AFTER_S = 0.0
    chaos.ORDER_S_MAX = 4.0
    gates.OPEN_MAX = 100
    main()
