"""Version of this program, and the version of Consul's API that it implements."""

from importlib.metadata import PackageNotFoundError, version

# Some programs refuse to start if this is older than the Consul version that they need. It is not
# newer because 1.12 added `?merge-central-config` and 1.13 added peers, which are missing here.
CONSUL_API_VERSION = "1.11.11"

try:
    _BUILD = version("raftreg")
except PackageNotFoundError:
    _BUILD = "0.0.0"


def build() -> str:
    """Return the version that this process has started with; "0.0.0" if it is not installed."""
    return _BUILD
