"""`python -m bench.holds.prober PAUSE_S HOST:PORT=PID …`: measure holds of event loops (Linux).

The trivial request is a DNS query, which a process answers within one iteration of its loop. For
each line on its input the prober waits until every process has answered again. Then it prints the
longest hold of each process since the line before, as a JSON list of milliseconds.

The prober is a process of its own, so that the work of sending large requests does not delay it.
"""

import contextlib
import json
import select
import socket
import sys
import time
from collections.abc import Sequence
from pathlib import Path

#: Pause between two rounds of queries. A hold is too long by at most this time and a kernel tick.
PAUSE_S = 0.002
#: The same for `--quick`, where the queries would take much of the CPU time.
QUICK_PAUSE_S = 0.05
#: Time after which a query counts as lost and is sent again.
LOST_AFTER_S = 1.0
#: A header with the opcode STATUS (RFC 1035, 4.1.1). It gets NOTIMP, without any lookup.
_QUERY = b"\x00\x01\x10" + bytes(9)


class Probe:
    """Queries one process, and reads the CPU time of its main thread at each response.

    Args:
        target: "host:port=pid", with the port of DNS.

    Attributes:
        answers: Number of responses so far.
        ended: The process is gone.
    """

    def __init__(self, target: str) -> None:
        address, _, pid = target.partition("=")
        host, _, port = address.rpartition(":")
        self._schedstat = Path(f"/proc/{pid}/task/{pid}/schedstat").open("rb", buffering=0)  # noqa: SIM115 - until the exit
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.setblocking(False)
        self._socket.connect((host, int(port)))
        self._used_ns = self._cpu_ns()
        self._longest_ns = 0
        self._ask_at_s = 0.0
        self.answers = 0
        self.ended = False

    def step(self, now_s: float) -> None:
        """Read the response if it has come, and send the next query."""
        try:
            with contextlib.suppress(BlockingIOError):
                self._socket.recv(512)
                used_ns = self._cpu_ns()
                self._longest_ns = max(self._longest_ns, used_ns - self._used_ns)
                self._used_ns, self._ask_at_s = used_ns, now_s
                self.answers += 1
            if now_s >= self._ask_at_s:
                self._socket.send(_QUERY)
                self._ask_at_s = now_s + LOST_AFTER_S
        except ConnectionRefusedError, ProcessLookupError:
            self.ended = True

    def take_ms(self) -> float:
        """Return the longest hold since the last call, in milliseconds."""
        longest_ns, self._longest_ns = self._longest_ns, 0
        return longest_ns / 1e6

    def _cpu_ns(self) -> int:
        self._schedstat.seek(0)
        return int(self._schedstat.read(128).split()[0])


def main(pause_s: float, targets: Sequence[str]) -> None:
    """Probe from the first line of the input until its end."""
    select.select([sys.stdin], [], [])
    probes = [Probe(target) for target in targets]
    awaited: dict[Probe, int] = {}
    while True:
        if select.select([sys.stdin], [], [], PAUSE_S if awaited else pause_s)[0]:
            if not sys.stdin.readline():
                return
            # Two more responses, since the first may have been sent before the line.
            awaited = {probe: probe.answers + 2 for probe in probes}
        for probe in probes:
            probe.step(time.perf_counter())
        if awaited and all(p.ended or p.answers >= count for p, count in awaited.items()):
            print(json.dumps([probe.take_ms() for probe in probes]), flush=True)
            awaited = {}


if __name__ == "__main__":
    main(float(sys.argv[1]), sys.argv[2:])
