"""Runs `raftreg` with short measurements, and allows all kinds of faults at the same time.

Orders keep their time: a fault has gaps unless they outlast a renewal and two requests for orders.
"""

from raftreg.mesh.chaos import gates, machine, measure
from raftreg_cli.main import main

if __name__ == "__main__":
    measure.WINDOW_S = machine.SEEN_S_MIN = 1.0
    machine.AFTER_S = 0.0
    gates.OPEN_MAX = 100
    main()
