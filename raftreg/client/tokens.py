"""Token of a client, as programs for Consul take it from the environment."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

#: The first variable that is set wins. `raftreg` reads the same ones.
TOKEN_VARIABLES: Final = ("RAFTREG_HTTP_TOKEN", "RAFTREG_TOKEN", "CONSUL_HTTP_TOKEN")
#: Variables with the path of a file, read if none of the above is set.
TOKEN_FILE_VARIABLES: Final = tuple(f"{name}_FILE" for name in TOKEN_VARIABLES)


def token_from_environment(env: Mapping[str, str] = os.environ) -> str:
    """Return the token that the environment sets; "" for none.

    Raises:
        ConfigurationError: The token file can't be read.
    """
    token = next((env[name] for name in TOKEN_VARIABLES if env.get(name)), "")
    file = next((env[name] for name in TOKEN_FILE_VARIABLES if env.get(name)), "")
    if token or not file:
        return token.strip()  # a file of variables with CRLF leaves a carriage return
    from raftreg.config.acl import token_in  # noqa: PLC0415  # heavy; only for a file

    return token_in(Path(file))
