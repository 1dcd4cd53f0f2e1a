"""Looks at the files that Envoy reads for the TLS of outside services."""

import asyncio
import re
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftreg.config.text_files import PEM_BYTES_MAX, plain_pem, read_bytes
from raftreg.errors import ConfigurationError
from raftreg.mesh.outside import OutsideTls
from raftreg.mesh.proxy_config import ProxyConfig
from raftreg_agent.mesh.xds.resources.outside import FileVersion, FileVersions, files_of

_CERTIFICATE: Final = re.compile(rb"-----BEGIN CERTIFICATE-----[\w+/=\s]+-----END CERTIFICATE-----")


async def file_versions(config: ProxyConfig | None) -> FileVersions:
    """Return the versions of the files, without those that the agent can't see."""
    called = [each.tls for each in config.outside.values() if each.tls] if config else []
    return await asyncio.to_thread(_versions, called) if called else {}


def _versions(called: Collection[OutsideTls]) -> FileVersions:
    found, trusted = {}, {tls.ca_file for tls in called}
    for path in {path for tls in called for path in files_of(tls)}:
        with suppress(OSError, ValueError):
            status = Path(path).stat()
            stamp = status.st_ino, status.st_ctime_ns, status.st_size
            found[path] = FileVersion(stamp, _roots(Path(path)) if path in trusted else "")
    return found


def _roots(path: Path) -> str:
    """Return the certificates of a file in plain PEM; "" if Envoy can read the file as it is.

    Other content stays out: the agent may read more than Envoy's user.
    """
    with suppress(ConfigurationError):
        data = read_bytes(path, PEM_BYTES_MAX) if path.is_file() else b""
        if (plain := plain_pem(data)) != data:
            return b"\n".join(_CERTIFICATE.findall(plain)).decode() + "\n"
    return ""
