"""Frees the annotations of functions in a long-running process (ADR 54).

Since Python 3.14, each annotated function has a second function that computes its annotations on
demand (PEP 649). These take 7 MiB in an agent, and nothing calls them once a module is imported.
They are dropped after each module, so that the next module reuses the memory. Classes keep their
annotations, by which msgspec decodes.
"""

import sys
from collections.abc import Iterable
from importlib import machinery
from types import FunctionType, ModuleType


def drop() -> None:
    """Drop the annotations of the functions in all modules, also in those imported later."""
    loaders = (
        (machinery.ExtensionFileLoader, machinery.EXTENSION_SUFFIXES),
        (_Loader, machinery.SOURCE_SUFFIXES),
        (machinery.SourcelessFileLoader, machinery.BYTECODE_SUFFIXES),
    )
    sys.path_hooks.insert(0, machinery.FileFinder.path_hook(*loaders))
    sys.path_importer_cache.clear()
    for module in list(sys.modules.values()):
        if isinstance(module, ModuleType):
            _drop_in(module)


class _Loader(machinery.SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        _drop_in(module)


def _drop_in(module: ModuleType) -> None:
    members = list(vars(module).values())
    _drop_of(members)
    for each in members:
        if issubclass(type(each), type) and each.__module__ == module.__name__:
            _drop_of(vars(each).values())


def _drop_of(members: Iterable[object]) -> None:
    """Skip all but functions and their standard wrappers; an attribute of a proxy may run code."""
    for each in members:
        if type(each) is FunctionType:
            each.__annotate__ = None
            if wrapped := getattr(each, "__wrapped__", None):
                _drop_of([wrapped])
        elif type(each) is property:
            _drop_of([each.fget, each.fset])
        elif type(each) is classmethod or type(each) is staticmethod:
            _drop_of([each.__func__])
