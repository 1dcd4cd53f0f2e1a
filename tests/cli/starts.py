"""Runs command lines, each in a new process, and reports the modules that they load.

    python starts.py '{"NAME": ["WORD", ...]}'

It prints a line of JSON for each: its name, and the modules. The processes are forks of this one,
which has imported only what all commands need.
"""

import json
import os
import signal
import sys
from contextlib import suppress

import raftreg_cli.call  # noqa: F401
from raftreg_cli.main import main

if __name__ == "__main__":
    report = os.dup(1)
    for name, words in json.loads(sys.argv[1]).items():
        if os.fork():
            os.wait()
            continue
        signal.alarm(60)  # ends a command that waits
        for number in range(3):
            os.dup2(os.open(os.devnull, os.O_RDWR), number)
        sys.argv = ["raftreg", *words]
        with suppress(SystemExit):
            main()
        os.write(report, f"{json.dumps([name, list(sys.modules)])}\n".encode())
        os._exit(0)
