"""Sends requests generated from the OpenAPI document, valid and invalid, to a running server.

The tests check that no handler crashes; that each status, content type, header and body is a
documented one; and that undocumented methods are refused. They do not check that all invalid
requests are refused: the API accepts more than documented, as its clients need (null for missing
fields, names in any letter case, numbers as durations), and some parameters exclude each other,
which OpenAPI can't express.

`make fuzz` runs the same with other seeds, for longer.
"""

import os
from typing import Any

import schemathesis
from schemathesis.checks import CheckFunction
from schemathesis.config import SchemathesisConfig
from schemathesis.specs.openapi import checks

from tests.cli.conftest import Dev
from tests.openapi.document import document

#: Ends the process, or never ends its answer.
LEFT_OUT = ("/v1/agent/leave", "/v1/agent/monitor", "/v1/agent/metrics/stream")
FUZZING = "RAFTREG_FUZZ_EXAMPLES" in os.environ
EXAMPLES = int(os.environ.get("RAFTREG_FUZZ_EXAMPLES", "5"))
SOON = "20ms"

_config = SchemathesisConfig.from_dict(
    {
        "generation": {
            "max-examples": EXAMPLES,
            "deterministic": not FUZZING,
            "no-shrink": True,
        },
        "phases": {"examples": {"enabled": False}, "stateful": {"enabled": False}},
        # One request for each way to break each field of each kind of entry: thousands. `make fuzz`
        # sends them; tests/core holds entries to their rules.
        "operations": [
            {"include-path": "/v1/config", "phases": {"coverage": {"enabled": FUZZING}}},
        ],
    }
)
api = schemathesis.openapi.from_dict(document(), config=_config).exclude(path=list(LEFT_OUT))


@schemathesis.check
def no_crash(ctx: Any, response: schemathesis.Response, case: schemathesis.Case[Any]) -> None:
    """Fail if a handler ended with an unexpected exception."""
    del ctx, case
    if response.status_code >= 500 and b"Internal error" in response.content:
        raise AssertionError(f"{response.status_code}: {response.content!r}")


@schemathesis.serializer("application/x-gzip")
def _bytes(ctx: Any, value: Any) -> bytes:
    del ctx
    return value if isinstance(value, bytes) else repr(value).encode()


CHECKS: list[CheckFunction] = [
    no_crash,
    checks.status_code_conformance,
    checks.content_type_conformance,
    checks.response_headers_conformance,
    checks.response_schema_conformance,
    checks.unsupported_method,
]


@api.parametrize()
def test_responses_match_the_document(case: schemathesis.Case[Any], dev: Dev) -> None:
    """The description of an endpoint holds for any request."""
    if (case.query and "wait" in case.path_parameters | case.query) or "index" in (
        case.query or {}
    ):
        case.query["wait"] = SOON  # or else it waits for minutes, as it is asked to
    case.call_and_validate(base_url=f"http://{dev.http}", checks=CHECKS, timeout=20)
