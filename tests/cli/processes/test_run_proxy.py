"""`raftreg proxy` with a program."""

import subprocess
import sys

import pytest

from tests.cli.conftest import Dev, command_line
from tests.support.tools import unable

pytestmark = pytest.mark.system


def test_the_limit_of_files_is_raised_only_for_the_sidecar(dev: Dev) -> None:
    if sys.platform != "linux":
        unable("it needs /proc")
    limited = ("sh", "-c", 'ulimit -Sn 256; ulimit -Hn 1000; exec "$@"', "sh")
    program = ("sh", "-c", "awk '/open files/ {print $4, $5}' /proc/$PPID/limits /proc/$$/limits")
    command = (*limited, *command_line("proxy", "--service", "files", "--", *program))
    shown = subprocess.check_output(command, env=dev.environment(), text=True)
    assert shown.splitlines() == ["1000 1000", "256 1000"]
