"""Gives the stand-in for `python:3.14-slim` the `os.memfd_create` of that image.

conda-forge builds Python for a glibc without this function. A sidecar in a read-only container
needs it to load its certificate.
"""

import os


def _memfd_create(name, flags=1):
    import ctypes  # noqa: PLC0415 (few processes need it)

    descriptor = ctypes.CDLL(None, use_errno=True).memfd_create(name.encode(), flags)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "memfd_create failed")
    return descriptor


vars(os).update(memfd_create=_memfd_create, MFD_CLOEXEC=1)
