"""Runs a command in a sandbox, as `jepsen_like` runs itself: `… enter COMMAND…`."""

import sys

from jepsen_like.environment import sandbox

if __name__ == "__main__":
    sys.exit(sandbox.enter(sys.argv[1:]))
