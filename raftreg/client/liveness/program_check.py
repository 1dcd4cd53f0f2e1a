"""The TTL check that ties an instance to one `raftreg run` (ADR 33). Pure.

Each `raftreg run` has a check id of its own, so the check also says who owns the instance.
"""

import hashlib
from collections.abc import Mapping
from typing import Any, Final

import msgspec

ID_PREFIX: Final = "raftreg-run:"
#: Environment variable with the `Owner`, as JSON.
OWNER_VARIABLE: Final = "RAFTREG_RUN"
#: Key in `Proxy.Config` with the check's id, if the sidecar runs under that `raftreg run`.
PROGRAM: Final = "program"
#: End of the agent's error for a registration with the id of another program.
TAKEN: Final = "belongs to another program"
#: Header of a hold, with the secret that the id of the check follows from.
SECRET_HEADER: Final = "X-Raftreg-Owner"
#: Longest time for which the agent holds a request. It is shorter than the TTL.
HOLD_S: Final = 20.0

#: Outputs of the check. Sidecars use `STOPPING`, too.
STARTING: Final = "the program has not opened its port"
RUNNING: Final = "the program runs"
FAILED: Final = "the program has failed, and will be restarted"
EXITED: Final = "the program has failed with exit code {}"
STOPPING: Final = "it was asked to stop"


class Owner(msgspec.Struct, frozen=True):
    """A `raftreg run`, as its child processes know it. Its instance may have got another id."""

    service: str
    wanted_id: str
    check_id: str


def owner_of(environment: Mapping[str, str], service: str, service_id: str) -> str:
    """Return the check of the `raftreg run` that has started a sidecar for its own instance.

    The result is "" for any other sidecar.
    """
    try:
        owner = msgspec.json.decode(environment.get(OWNER_VARIABLE, ""), type=Owner)
    except msgspec.DecodeError:
        return ""
    is_own = owner.service == service and service_id in {"", owner.wanted_id}
    return owner.check_id if is_own else ""


def owner_of_proxy(proxy: Mapping[str, Any]) -> str:
    """Return the same from `Proxy` of a registration."""
    return str((proxy.get("Config") or {}).get(PROGRAM, ""))


def check_id_of(secret: str) -> str:
    """Return the id of an owner's check. Everybody may see it; only the owner knows the secret."""
    return ID_PREFIX + hashlib.sha256(secret.encode(errors="replace")).hexdigest()[:24]


def program_check(check_id: str) -> dict[str, Any]:
    """Return the definition of the check."""
    return {
        "CheckID": check_id,
        "Name": "Program",
        "Notes": "The instance is deregistered when its `raftreg run` ends.",
        "TTL": "30s",
        "DeregisterCriticalServiceAfter": "1m",
    }


def is_program_check(check_id: str) -> bool:
    """Return whether a check is that of a `raftreg run`."""
    return check_id.startswith(ID_PREFIX)


def seems_to_run(output: str, *, is_same_place: bool) -> bool:
    """Guess whether the owner of a check runs, if no connection tells.

    Args:
        output: Output of the check.
        is_same_place: A new program has the same address and port, as after a crash.
    """
    return not is_same_place and output in {STARTING, RUNNING, FAILED}
