"""`raftreg tls`: makes a CA and certificates, as `consul tls` does: same options and file names."""

import datetime
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from raftreg.config.text_files import read_plain_pem
from raftreg.errors import ConfigurationError
from raftreg.runtime.clock import SystemClock
from raftreg.tls.authority import Pair, Role, Validity, make_authority, make_certificate
from raftreg_cli.call import with_output
from raftreg_cli.harms import harmless
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import Output, show

_CA_DAYS: Final = 5 * 365
_CERTIFICATE_DAYS: Final = 365
_NUMBERS_MAX: Final = 10_000


def _name(context: click.Context, option: click.Parameter, text: str | None) -> str | None:
    """Check a part of a DNS name, which also becomes part of a file's name."""
    del context, option
    if (
        text is not None
        and re.fullmatch(r"[A-Za-z0-9_]([A-Za-z0-9_.-]*[A-Za-z0-9_])?", text) is None
    ):
        raise click.BadParameter("write letters, digits, _, - and .")
    return text


_domain = click.option(
    "--domain",
    default="consul",
    show_default=True,
    callback=_name,
    help="DNS domain of the registry.",
)


@click.group(cls=LazyGroup)
def tls() -> None:
    """Make certificates for HTTPS. Files are written to the working directory."""


@tls.group(
    "ca",
    cls=LazyGroup,
    found_at={
        name: f"raftreg_cli.tls.cluster_commands:{name}" for name in ("rotate", "status", "update")
    },
)
def ca() -> None:
    """Make a certificate authority (CA), or change those of a cluster."""


@tls.group("cert", cls=LazyGroup)
def cert() -> None:
    """Make certificates."""


@ca.command("create")
@_domain
@click.option(
    "--days",
    type=click.IntRange(1, 36_500),
    default=_CA_DAYS,
    show_default=True,
    help="Days for which the CA is valid.",
)
@click.option(
    "--name-constraint",
    is_flag=True,
    help="Limit the CA to names in the domain, and to localhost.",
)
@click.option(
    "--additional-name-constraint",
    "further",
    multiple=True,
    metavar="DOMAIN",
    help="With --name-constraint, allow names in this domain too. Repeatable.",
)
@harmless
@with_output
def create_authority(
    output: Output, domain: str, days: int, name_constraint: bool, further: tuple[str, ...]
) -> None:
    """Make a CA: consul-agent-ca.pem and consul-agent-ca-key.pem.

    All servers, agents and clients get the first file. Keep the second one secret: with it,
    anybody can make certificates.
    """
    if further and not name_constraint:
        raise click.UsageError("--additional-name-constraint needs --name-constraint")
    permitted = ("localhost", domain, *further) if name_constraint else ()
    pair = make_authority(domain, _validity(days), permitted)
    certificate, key = _authority_files(domain)
    _write(pair, certificate, key)
    _tell(output, certificate, key)


@cert.command("create")
@click.option("--server", "role", flag_value="server", help="For a server.")
@click.option("--client", "role", flag_value="client", help="For an agent.")
@click.option("--cli", "role", flag_value="cli", help="For commands and other API clients.")
@click.option(
    "--dc", default="dc1", show_default=True, callback=_name, help="Name of the datacenter."
)
@_domain
@click.option("--node", callback=_name, help="With --server, add the name NODE.server.DC.DOMAIN.")
@click.option(
    "--additional-dnsname", "names", multiple=True, metavar="NAME", help="Add a name. Repeatable."
)
@click.option(
    "--additional-ipaddress",
    "addresses",
    multiple=True,
    metavar="ADDR",
    help="Add an IP address. Repeatable.",
)
@click.option(
    "--days",
    type=click.IntRange(1, 36_500),
    default=_CERTIFICATE_DAYS,
    show_default=True,
    help="Days for which the certificate is valid.",
)
@click.option(
    "--ca",
    "ca_file",
    type=click.Path(path_type=Path),
    help="Certificate of the CA.  [default: DOMAIN-agent-ca.pem]",
)
@click.option(
    "--key",
    "ca_key_file",
    type=click.Path(path_type=Path),
    help="Private key of the CA.  [default: DOMAIN-agent-ca-key.pem]",
)
@harmless
@with_output
def create_certificate(  # noqa: PLR0913 (options of the command)
    *,
    output: Output,
    role: str | None,
    dc: str,
    domain: str,
    node: str | None,
    names: tuple[str, ...],
    addresses: tuple[str, ...],
    days: int,
    ca_file: Path | None,
    ca_key_file: Path | None,
) -> None:
    """Make a certificate, such as dc1-server-consul-0.pem and dc1-server-consul-0-key.pem.

    The certificate is for server.dc1.consul (or client, or cli), localhost and 127.0.0.1.
    """
    if role is None:
        raise click.UsageError("write --server, --client or --cli")
    if node and role != "server":
        raise click.UsageError("--node needs --server")
    own = [f"{role}.{dc}.{domain}", *([f"{node}.server.{dc}.{domain}"] if node else [])]
    certificate, key = _authority_files(domain)
    authority = Pair(_read(ca_file or certificate), _read(ca_key_file or key))
    subjects = [*own, "localhost", *names, "127.0.0.1", *addresses]
    pair = make_certificate(authority, Role(role), list(dict.fromkeys(subjects)), _validity(days))
    for number in range(_NUMBERS_MAX):
        stem = f"{dc}-{role}-{domain}-{number}"
        files = Path(f"{stem}.pem"), Path(f"{stem}-key.pem")
        if not any(file.exists() for file in files):
            _write(pair, *files)
            _tell(output, *files)
            return
    raise ConfigurationError(f"there are {_NUMBERS_MAX} such certificates here already")


def _authority_files(domain: str) -> tuple[Path, Path]:
    return Path(f"{domain}-agent-ca.pem"), Path(f"{domain}-agent-ca-key.pem")


def _validity(days: int) -> Validity:
    return Validity(datetime.datetime.fromtimestamp(SystemClock().wall(), datetime.UTC), days)


def _tell(output: Output, certificate: Path, key: Path) -> None:
    data = {"certificate": str(certificate), "key": str(key)}
    show(output, data, f"Saved {certificate}\nSaved {key}")


def _read(file: Path) -> bytes:
    try:
        return read_plain_pem(file)
    except ConfigurationError as error:
        if isinstance(error.__cause__, FileNotFoundError):
            raise ConfigurationError(f"{error}; `raftreg tls ca create` makes a CA") from None
        raise


def _write(pair: Pair, certificate: Path, key: Path) -> None:
    """Write a certificate and its key to new files. Only the user may read the key.

    Raises:
        ConfigurationError: One of the files exists, or can't be written. Then neither is left.
    """
    written: list[Path] = []
    try:
        for path, data, mode in ((key, pair.key, 0o600), (certificate, pair.certificate, 0o644)):
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
            written.append(path)
            with os.fdopen(descriptor, "wb") as file:
                file.write(data)
    except OSError as error:
        _delete(written)
        reason = "it exists already" if isinstance(error, FileExistsError) else error.strerror
        raise ConfigurationError(f"can't write {error.filename}: {reason}") from None


def _delete(files: Sequence[Path]) -> None:
    for file in files:
        with suppress(OSError):
            file.unlink()
