"""Keeps Terraform from using the placeholder of a token's secret as the secret. Pure.

Its provider sends the same request for the resource `consul_acl_token` and for the data source
`consul_acl_token_secret_id`, so an error status would break both. But only the data source uses
`SecretID`, and Terraform ends a run if a data source returns an unknown value.
"""

from collections.abc import Mapping
from typing import Final

#: The text that the provider takes as an unknown value: `UnknownVariableValue` of its plugin SDK.
UNKNOWN_VALUE: Final = "74D93920-ED26-11E3-AC10-0800200C9A66"
GO_CLIENT: Final = "Go-http-client/"


def is_terraform(method: str, headers: Mapping[str, str]) -> bool:
    """Return whether a request is a read by the provider.

    The provider has Go's default `User-Agent`. Unlike Consul's own client, it sends a
    `Content-Type` without a body.
    """
    is_go = headers.get("User-Agent", "").startswith(GO_CLIENT)
    return is_go and method == "GET" and "Content-Type" in headers
