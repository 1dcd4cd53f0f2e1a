"""`raftreg.errors` has every error that a program can get from a client."""

import importlib
import inspect
import pkgutil

from raftreg import errors
from tests.released.surface import PUBLIC_MODULES

#: Their modules define or import each class that the clients raise.
CLIENTS = ("raftreg.client", "raftreg.dataplane.client", "raftreg.service")
#: Classes that never reach a program, each with the place that catches it.
INTERNAL = {
    "ConnectionBroken",  # `MeshClient` counts it as a failed attempt
    "NoCertificate",  # likewise
    "BadDeadline",  # `incoming` ignores such a header
    "ChainError",  # `MeshClient.local` raises `InvalidRequest` instead
    "Late",  # the retries of a request
    "TokenChanged",  # the request is sent again with the new token
    "MalformedHead",  # the transport raises `BadAnswer` instead
}


def exceptions_in(modules):
    return {
        value
        for module in modules
        for _, value in inspect.getmembers(importlib.import_module(module), inspect.isclass)
        if issubclass(value, BaseException) and value.__module__.startswith("raftreg.")
    }


def test_the_errors_of_all_clients_are_in_one_module():
    modules = [
        each.name
        for name in CLIENTS
        for each in pkgutil.walk_packages(importlib.import_module(name).__path__, f"{name}.")
    ]
    found = exceptions_in([*modules, *PUBLIC_MODULES])
    assert {each.__name__ for each in found if each.__module__ != errors.__name__} <= INTERNAL
    assert {errors.LockLost, errors.MeshRefused, errors.Unanswered, errors.NotInMesh} <= found
    assert all(issubclass(each, errors.RaftregError) for each in exceptions_in([errors.__name__]))
