"""Collects the facts of this host that need no running process: settings, files, disk, names."""

import contextlib
import itertools
import os
import re
import stat
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Final

import dns.asyncresolver
import dns.exception
import dns.resolver
import psutil
from cryptography import x509

from raftreg import config
from raftreg.config import AgentSettings, ServerSettings
from raftreg.config.acl import AclTokens
from raftreg.config.loader import ALSO
from raftreg.config.text_files import plain_pem, read_text
from raftreg.errors import ConfigurationError
from raftreg.model import SERVER_SERVICE
from raftreg_agent.registration import definitions
from raftreg_cli.doctor.facts import (
    Answer,
    Certificate,
    Disk,
    File,
    NameLookup,
    SettingsFile,
    Unknown,
)

#: Files of a data directory that are looked at.
DATA_FILES_MAX: Final = 10_000
_LOOKUP_S: Final = 2.0
_CERTIFICATE_BYTES_MAX: Final = 1 << 20
_VARIABLES_BYTES_MAX: Final = 1 << 20
_VARIABLE: Final = re.compile(r"""^[ \t]*(RAFTREG_\w+)=(["']?)(.*?)\2[ \t\r]*$""", re.MULTILINE)


def settings_of(path: Path | None, env: Mapping[str, str]) -> SettingsFile:
    """Load the settings of a server or agent as the process would.

    Args:
        path: Settings file; None if there are only environment variables.
        env: The environment. The variables that the unit sets for `path` win over it.
    """
    warnings: list[str] = []
    settings, error = None, ""
    try:
        env = {**env, **_unit_variables(path)}
        kind = config.process_kind(env=env, file=path)
        load = partial(config.load, kind, flags={}, env=env, file=path)
        settings = load(warn=warnings.append, starts=False)
        load()
    except ConfigurationError as problem:
        error = problem.message
    return SettingsFile(
        path=str(path or ""),
        settings=settings,
        error="" if settings else error,
        refusals=tuple(error.split(ALSO)) if settings and error else (),
        warnings=tuple(each for each in warnings if each not in error),
        definitions_error=_definitions_error(settings) if settings else "",
    )


def _unit_variables(path: Path | None) -> dict[str, str]:
    """Return the settings in `server.env` beside `server.toml`, or the like for an agent.

    The shipped units read that file. The result is empty if this user can't read it.
    """
    if path is None or path.name not in {"server.toml", "agent.toml"}:
        return {}
    file = path.with_suffix(".env")
    text = read_text(file, _VARIABLES_BYTES_MAX) if os.access(file, os.R_OK) else ""
    return {name: value for name, _, value in _VARIABLE.findall(text)}


def _definitions_error(settings: ServerSettings | AgentSettings) -> str:
    """Return why the process could not read its definition files; "" if it can, or has none."""
    if settings.config_dir and os.access(settings.config_dir, os.R_OK):
        try:
            definitions.load(Path(settings.config_dir), settings.node, warn=lambda *_, **__: None)
        except ConfigurationError as problem:
            return problem.message
    return ""


def disk_of(directory: Path) -> Disk | Unknown:
    """Return the disk of a data directory, or of the closest directory above it that exists."""
    existing = directory.absolute()
    while not existing.exists() and existing != existing.parent:
        existing = existing.parent
    try:
        usage = psutil.disk_usage(str(existing))
    except OSError as error:
        return Unknown(f"can't read the disk of {directory}: {error.strerror}")
    return Disk(path=str(directory), kind=_file_system(existing), free=1 - usage.percent / 100)


def _file_system(path: Path) -> str:
    """Return the type of the file system of a path; "" if it is unknown."""
    real = path.resolve()
    mounts = {
        Path(mount.mountpoint): mount.fstype for mount in psutil.disk_partitions(all=True)
    }  # of several mounts on one directory the last one counts
    return next((mounts[each] for each in (real, *real.parents) if each in mounts), "")


def named_files(found: SettingsFile) -> tuple[File, ...] | Unknown:
    """Return the settings file and the files with secrets that it names."""
    named = {found.path: "the settings"}
    has_token = False
    if found.settings is not None:
        acl = found.settings.acl
        has_token = acl.tokens != AclTokens()
        named[found.settings.tls.key_file] = "a private key"
        named |= {
            getattr(acl, f"{kind}_token_file"): "a token" for kind in AclTokens.__struct_fields__
        }
    if isinstance(found.settings, ServerSettings):
        named |= {
            found.settings.encrypt_key_file: "the key of the cluster",
            found.settings.key_file: "a private key",
        }
        next_key = f"{found.settings.encrypt_key_file}.next"
        if found.settings.encrypt_key_file and os.access(next_key, os.F_OK):
            named[next_key] = "the next key of the cluster"
    try:
        return tuple(
            _file(Path(name), content, is_secret=has_token or name != found.path)
            for name, content in named.items()
            if name
        )
    except OSError as error:
        return _unreadable(error)


def data_files(directory: Path) -> tuple[File, ...] | Unknown:
    """Return the files of a data directory, at most `DATA_FILES_MAX`."""
    try:
        return tuple(itertools.islice(_files_below(directory), DATA_FILES_MAX))
    except OSError as error:
        return _unreadable(error)


def _files_below(directory: Path) -> Iterator[File]:
    """Iterate over the files in a directory and below it.

    Raises:
        OSError: This user may not read a directory.
    """

    def refuse(error: OSError) -> None:
        raise error

    for above, _, names in os.walk(directory, onerror=refuse):
        for name in names:
            with contextlib.suppress(FileNotFoundError):  # a log segment that was just removed
                yield _file(Path(above) / name, "data of the registry")


def _unreadable(error: OSError) -> Unknown:
    advice = "; run the command as root" if isinstance(error, PermissionError) else ""
    return Unknown(f"can't read {error.filename}: {error.strerror}{advice}")


def _file(path: Path, content: str, *, is_secret: bool = True) -> File:
    """Describe a file.

    Raises:
        OSError: It does not exist, or this user may not look at it.
    """
    real = path.resolve()
    above = (directory.stat().st_mode for directory in real.parents)
    return File(
        path=str(path),
        content=content,
        mode=path.stat().st_mode,
        is_secret=is_secret,
        is_reachable=all(mode & stat.S_IXOTH for mode in above),
    )


def certificates(found: SettingsFile) -> tuple[Certificate, ...] | Unknown:
    """Return the certificates that the settings name."""
    settings = found.settings
    if settings is None:
        return ()
    files = {}
    if settings.https_port != -1 and settings.tls.cert_file:
        role = f"server.{settings.datacenter}.{settings.dns.domain}"
        names = {settings.address, settings.node, role, *settings.http.allowed_hosts}
        files["HTTPS"] = settings.tls.cert_file, names
    if isinstance(settings, ServerSettings) and settings.cert_file:
        names = {f"server.{settings.datacenter}.raftreg", settings.node}
        files["Raft"] = settings.cert_file, names
    try:
        return tuple(_certificate(Path(path), use, needs) for use, (path, needs) in files.items())
    except OSError as error:
        return _unreadable(error)
    except ValueError as error:
        return Unknown(str(error))


def _certificate(path: Path, use: str, needs: Iterable[str]) -> Certificate:
    """Read the first certificate of a PEM file.

    Raises:
        OSError: The file can't be read.
        ValueError: It holds no certificate.
    """
    with path.open("rb") as file:
        data = file.read(_CERTIFICATE_BYTES_MAX)
    try:
        found = x509.load_pem_x509_certificate(plain_pem(data))
    except ValueError as error:
        raise ValueError(f"{path} holds no certificate: {error}") from error
    names: set[str] = set()
    with contextlib.suppress(x509.ExtensionNotFound):
        others = found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        names.update(name.lower() for name in others.get_values_for_type(x509.DNSName))
        names.update(str(address) for address in others.get_values_for_type(x509.IPAddress))
    return Certificate(
        path=str(path),
        use=use,
        ends_s=found.not_valid_after_utc.timestamp(),
        names=frozenset(names),
        needs=frozenset(name.lower() for name in needs),
    )


async def look_up(address: str, port: int, domain: str) -> NameLookup:
    """Look up the servers by the DNS port of this host, and by the resolver that programs use.

    Args:
        address: IP address of the DNS port.
        port: The DNS port.
        domain: Domain of the registry, without the final dot.
    """
    name = f"{SERVER_SERVICE}.service.{domain}"
    own = dns.asyncresolver.Resolver(configure=False)
    own.nameservers, own.port = [address], port
    by_resolver = Answer.SILENT
    with contextlib.suppress(dns.resolver.NoResolverConfiguration):
        by_resolver = await _answer(dns.asyncresolver.Resolver(), name)
    return NameLookup(
        name=name, port=port, by_port=await _answer(own, name), by_resolver=by_resolver
    )


async def _answer(resolver: dns.asyncresolver.Resolver, name: str) -> Answer:
    """Ask a resolver for an address of a name, of either IP family."""
    for kind in ("A", "AAAA"):
        try:
            await resolver.resolve(f"{name}.", kind, lifetime=_LOOKUP_S)
        except dns.resolver.NXDOMAIN, dns.resolver.NoAnswer:
            continue
        except dns.exception.DNSException, OSError:
            return Answer.SILENT
        return Answer.FOUND
    return Answer.MISSING
