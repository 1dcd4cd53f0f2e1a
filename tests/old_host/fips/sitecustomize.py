"""Imitates the `hashlib` of RHEL in FIPS mode, if this folder is in `PYTHONPATH`.

By RHEL's `00329-fips.patch`, all hashes then come from OpenSSL. BLAKE2 has no parameters there. It
and MD5 need `usedforsecurity=False`. SHA-1 is allowed as a plain digest. TLS is not imitated.
"""

import hashlib
import sys
from functools import partial

_REFUSED = ("blake2b", "blake2s", "md5")
_original = hashlib.new


def _new(name, data=b"", *, usedforsecurity=True):
    if usedforsecurity and name.lower().startswith(_REFUSED):
        raise ValueError("[digital envelope routines: EVP_DigestInit_ex] disabled for FIPS")
    return _original(name, data)


vars(hashlib).update({name: partial(_new, name) for name in _REFUSED}, new=_new)
sys.modules.update(_blake2=None, _md5=None)
