"""An agent whose late import fails refuses that request, and serves the next one."""

import subprocess
import sys

_PROGRAM = """
import resource
from raftreg.core.patterns import check_pattern
from raftreg.core.mesh.spiffe import ServiceIdentity
from raftreg.runtime.late_imports import NotLoaded
from raftreg_agent.api.host_info import host_json
from raftreg_agent.mesh.leaf_keys import new_key

limits = resource.getrlimit(resource.RLIMIT_NOFILE)
web = ServiceIdentity("a.consul", "dc1", "web")
for use in (lambda: check_pattern("a"), lambda: host_json("/", 0), lambda: new_key(web)):
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        use()
    except NotLoaded as error:
        print(error.message.partition(":")[0])
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    use()
"""


def test_libraries_load_once_there_are_file_descriptors_again() -> None:
    output = subprocess.check_output([sys.executable, "-c", _PROGRAM], text=True)
    assert output.splitlines() == [
        f"can't load {name}" for name in ("RE2", "psutil", "cryptography")
    ]
