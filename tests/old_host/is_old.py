"""Asserts that it runs on the host that run.sh describes. Usage: is_old.py REQUIREMENTS."""

import hashlib
import os
import re
import socket
import sqlite3
import sys
from importlib.metadata import version
from pathlib import Path

import pytest

import raftreg

assert sys.version_info[:2] == (3, 14), sys.version
assert sqlite3.connect(":memory:").execute("SELECT sqlite_version()").fetchone() == ("3.26.0",)
with pytest.raises(ValueError, match="FIPS"):
    hashlib.new("blake2b")
assert "." in socket.gethostname()
assert os.geteuid() != 0
assert Path(raftreg.__file__).is_relative_to(sys.prefix), raftreg.__file__
lowest = dict(re.findall(r"(?m)^(\S+)==(\S+)", Path(sys.argv[1]).read_text()))
assert "aiohttp" in lowest
assert {name: version(name) for name in lowest} == lowest
