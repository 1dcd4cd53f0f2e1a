"""A second switch, behind a cable with a delay. Not every kernel has netem.

Usage, in the network of the switch: wan.py ONE_WAY_S HOST... Each line of input cuts the cable, or
mends it. The program prints a line when it is ready, and after each change.
"""

import fcntl
import os
import select
import struct
import subprocess
import sys
import time
from collections import deque

_TUNSETIFF, _TAP_WITHOUT_HEADER = 0x400454CA, 0x1002


def _link(words):
    subprocess.run(("ip", "link", *words.split()), check=True)


def _plug(switch):
    tap, name = os.open("/dev/net/tun", os.O_RDWR), f"to-{switch}"
    fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _TAP_WITHOUT_HEADER))
    _link(f"set {name} master {switch} up")
    return tap


def _main(delay_s, *hosts):
    _link("add far up type bridge")
    for host in hosts:
        _link(f"set {host} master far")
    near, far, now = _plug("switch"), _plug("far"), time.perf_counter
    frames, is_cut = deque(), False
    os.write(1, b"\n")
    while True:
        wait_s = max(frames[0][0] - now(), 0) if frames else None
        for source in select.select((0, near, far), (), (), wait_s)[0]:
            if not (data := os.read(source, 1 << 16)):
                return
            if source == 0:
                is_cut = not is_cut
                os.write(1, b"\n")
            elif not is_cut:
                frames.append((now() + float(delay_s), far if source == near else near, data))
        while frames and frames[0][0] <= now():
            os.write(*frames.popleft()[1:])


if __name__ == "__main__":
    _main(*sys.argv[1:])
