"""Gives a running Envoy a new token: a secret in a file, which Envoy reads again when replaced.

https://www.envoyproxy.io/docs/envoy/latest/configuration/security/secret

A Lua filter could read the token file itself, but crashes Envoy 1.40 when it ends with open
requests to the agent.
"""

import asyncio
import contextlib
import fcntl
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import msgspec
import structlog

from raftreg.client.access.tokens import TokenSource
from raftreg.client.http import TOKEN_HEADER
from raftreg.errors import ConfigurationError
from raftreg.runtime.durable import replacing
from raftreg_agent.mesh.xds.resources.messages import FILTERS, typed

#: Interval at which the token is compared with Envoy's.
FOLLOW_S: Final = 0.5
_NAME: Final = "raftreg.token"

_log = structlog.get_logger(__name__)


def sending(path: Path) -> dict[str, Any]:
    """Return the fields of a cluster whose requests have the token of a secret's file."""
    source = {"resource_api_version": "V3", "path_config_source": {"path": str(path.absolute())}}
    credential = typed(
        "envoy.extensions.http.injected_credentials.generic.v3.Generic",
        credential={"name": _NAME, "sds_config": source},
        header=TOKEN_HEADER,
    )
    filters = {
        _NAME: typed(
            f"{FILTERS}.http.credential_injector.v3.CredentialInjector",
            allow_request_without_credential=True,
            credential={"name": _NAME, "typed_config": credential},
        ),
        "codec": typed(f"{FILTERS}.http.upstream_codec.v3.UpstreamCodec"),
    }
    name = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
    options = typed(
        name,
        explicit_http_config={"http_protocol_options": {}},
        http_filters=[{"name": key, "typed_config": each} for key, each in filters.items()],
    )
    return {"typed_extension_protocol_options": {name: options}}


def write_secret(path: Path, **source: str) -> None:
    """Replace a secret's file. `source` is the `inline_string` or the `filename` of the token.

    Raises:
        ConfigurationError: The file can't be written.
    """
    kind = "envoy.extensions.transport_sockets.tls.v3.Secret"
    secret = typed(kind, name=_NAME, generic_secret={"secret": source})
    try:
        with replacing(path, temporary=Path(f"{path}.tmp")) as file:
            file.write(msgspec.json.encode({"resources": [secret]}))
    except OSError as error:
        raise ConfigurationError(f"can't write {path}: {error.strerror}") from None


@contextlib.contextmanager
def temporary_secret(token: str) -> Iterator[Path]:
    """Write a secret's file into a private folder. Its lock keeps systemd-tmpfiles away."""
    with tempfile.TemporaryDirectory(prefix="raftreg-envoy-") as folder:
        lock = os.open(folder, os.O_RDONLY)
        try:
            with contextlib.suppress(OSError):  # not every file system has locks
                fcntl.flock(lock, fcntl.LOCK_SH)
            write_secret(Path(folder, "token.json"), inline_string=token)
            yield Path(folder, "token.json")
        finally:
            os.close(lock)


async def follow(token: TokenSource, path: Path) -> None:
    """Write each new token into a secret's file, until cancelled. A failure is retried."""
    written = logged = None
    while True:
        if (present := token()) != written:
            try:
                write_secret(path, inline_string=present)
                written = present
            except ConfigurationError as error:
                if present != logged:
                    consequence = "Envoy uses the former token, and gets no changes when that ends"
                    _log.warning("token_changed", reason=error.message, consequence=consequence)
                logged = present
        await asyncio.sleep(FOLLOW_S)
