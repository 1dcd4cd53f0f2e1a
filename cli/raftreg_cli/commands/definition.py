"""Service definitions of `raftreg services register` and `run`: from options, or from a file."""

import functools
import re
from collections.abc import Callable
from typing import Any, Final

import click
import msgspec

from raftreg.client.liveness.port_check import FOLLOWS_INSTANCE, address_check_id
from raftreg.config import is_setting, join_host_port, split_host_port
from raftreg.config.addresses import host_advice, is_address, is_wildcard
from raftreg.config.files import decoded
from raftreg.config.text_files import read_all
from raftreg.config.url_secrets import shown_url
from raftreg.durations import format_duration
from raftreg.errors import ConfigurationError, InvalidRequest
from raftreg.schema.definition_files import DefinitionFile, definitions_in
from raftreg.schema.near_names import did_you_mean
from raftreg_cli.durations import DURATION, Duration
from raftreg_cli.values import not_blank, once

_FILE_BYTES_MAX: Final = 1 << 20
_FILE_FIELDS: Final = ("service", "services", "check", "checks")
#: The last label is no number: 10.0.0.256 is a mistyped IP address.
_HOST_NAME: Final = re.compile(r"([\w-]+\.)*(?!\d+\.?$)[\w-]+\.?")


class ServiceOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Values of the options that describe a service.

    Attributes:
        name, service_id, address, port, tags: As in the registration.
        meta: "key=value" texts.
        check_http: URL that answers 2xx while the service is healthy.
        check_tcp: "host:port" that accepts connections; "": the service's own address and port.
        no_check: The port alone implies no TCP check.
        interval_s, check_timeout_s: Interval and time limit of the check, in seconds.
        deregister_after_s: Seconds after which a critical instance is removed; 0: never.
    """

    name: str
    service_id: str | None = None
    address: str | None = None
    port: int = 0
    tags: tuple[str, ...] = ()
    meta: tuple[str, ...] = ()
    check_http: str | None = None
    check_tcp: str | None = None
    no_check: bool = False
    interval_s: float = 5.0
    check_timeout_s: float = 2.0
    deregister_after_s: float = 0.0

    @property
    def id(self) -> str:
        """Id of the instance."""
        return self.service_id or self.name


def service_options[F: Callable[..., Any]](command: F) -> F:
    """Add the options that describe a service.

    The command gets them as `service`, None when --name is not given.
    """

    @functools.wraps(command)
    def run(*args: Any, **options: Any) -> Any:
        fields = {name: options.pop(name) for name in ServiceOptions.__struct_fields__}
        if fields["no_check"] and fields["check_tcp"] is not None:
            raise click.UsageError("--no-check and --check-tcp exclude each other")
        service = ServiceOptions(**fields)
        if not service.name:
            if service != ServiceOptions(name=service.name):
                raise click.UsageError("the options of a service need its --name, and no FILE")
            return command(*args, service=None, **options)
        return command(*args, service=service, **options)

    for option in reversed(_OPTIONS):
        run = option(run)
    return run  # type: ignore[return-value]  # the same function with more options


def definition(service: ServiceOptions) -> dict[str, Any]:
    """Return the JSON object for /v1/agent/service/register.

    Raises:
        click.UsageError: A TCP check has no port.
        click.BadParameter: An option is malformed.
        InvalidRequest: The address is invalid.
    """
    found: dict[str, Any] = {
        "Name": service.name,
        "ID": service.id,
        "Tags": list(service.tags),
        "Meta": dict(_pair(text) for text in service.meta),
        "Port": service.port,
    }
    if service.address:
        found["Address"] = checked_address(service.address, "--address")
    return found | {"Checks": _checks(service)}


def checked_address(text: str, place: str) -> str:
    """Return an address to which callers can connect; raise `InvalidRequest` for another text."""
    if is_wildcard(text) or not (is_address(text) or _HOST_NAME.fullmatch(text)):
        advice = host_advice(text) or "write one IP address or host name"
        raise InvalidRequest(f"{place}: {shown_url(text)!r} is no address for callers: {advice}")
    return text


def _checks(service: ServiceOptions) -> list[dict[str, Any]]:
    """Return the checks that the options describe or imply."""
    checks, names = [], {"CheckID": f"service:{service.id}"}
    if service.check_http:
        checks.append(names | {"HTTP": service.check_http})
        names = {"CheckID": address_check_id(service.id), "Name": "Address"}
    if service.check_tcp is not None or (service.port and not service.no_check):
        notes = "" if service.check_tcp else FOLLOWS_INSTANCE
        checks.append(names | {"TCP": _tcp_target(service), "Notes": notes})
    timing = {
        "Interval": format_duration(service.interval_s),
        "Timeout": format_duration(service.check_timeout_s),
    }
    if service.deregister_after_s:
        timing["DeregisterCriticalServiceAfter"] = format_duration(service.deregister_after_s)
    return [each | timing for each in checks]


def _tcp_target(service: ServiceOptions) -> str:
    """Return the address for a TCP check: the given one, or that of the service."""
    if service.check_tcp:
        try:
            host, port = split_host_port(service.check_tcp, service.port)
        except ConfigurationError as problem:
            raise click.BadParameter(problem.message, param_hint="--check-tcp") from None
        if host.isdigit():
            raise click.BadParameter(f"write HOST:{host}", param_hint="--check-tcp")
        return join_host_port(host, port)
    if not service.port:
        raise click.UsageError("--check-tcp needs --port, or an address: --check-tcp HOST:PORT")
    return join_host_port(service.address or "127.0.0.1", service.port)


def _pair(text: str) -> tuple[str, str]:
    """Parse the `KEY=VALUE` of --meta."""
    key, equals, value = text.partition("=")
    if not key or not equals:
        raise click.BadParameter(f"{text!r}: write KEY=VALUE", param_hint="--meta")
    return key, value


def read_definitions(file: Any) -> DefinitionFile:
    """Read services and checks from an open file, in the format of --config-dir.

    Warns on stderr of other contents of the file, which are ignored.

    Raises:
        InvalidRequest: The file is malformed, has an unknown field, or defines nothing.
    """
    try:
        found = definitions_in(decoded(read_all(file, _FILE_BYTES_MAX, file.name), file.name))
    except InvalidRequest as problem:
        named = file.name in problem.message
        raise problem if named else InvalidRequest(f"{file.name}: {problem.message}") from None
    for name in found.others:
        if not is_setting(name):
            raise InvalidRequest(
                f"{file.name}: unknown field {name!r}{did_you_mean(name, _FILE_FIELDS)}"
            )
    if not found.services and not found.checks:
        raise InvalidRequest(f"{file.name} defines no service and no check")
    if found.entries:
        _warn(file.name, "config_entries are ignored; use `raftreg config write` for them")
    if found.others:
        _warn(file.name, f"settings of an agent are ignored: {', '.join(found.others)}")
    return found


def _warn(name: str, what: str) -> None:
    click.echo(f"Warning: {name}: {what}", err=True)


_OPTIONS = (
    click.option("--name", help="Name of the service."),
    click.option(
        "--id", "service_id", type=not_blank, help="Id of the instance (default: the name)."
    ),
    click.option("--address", help="Address of the instance (default: the node's)."),
    click.option(
        "--port",
        type=click.IntRange(0, 65_535),
        default=0,
        help="Port of the instance. Implies --check-tcp.",
    ),
    click.option("--tag", "tags", multiple=True, help="Tag of the instance. Repeatable."),
    click.option("--meta", multiple=True, metavar="KEY=VALUE", help="Metadata. Repeatable."),
    click.option(
        "--check-http",
        type=not_blank,
        multiple=True,
        callback=once,
        metavar="URL",
        help="Health check: passes while this URL responds with 2xx.",
    ),
    click.option(
        "--check-tcp",
        is_flag=False,
        flag_value="",
        multiple=True,
        callback=once,
        metavar="[HOST:PORT]",
        help="Health check: passes while this address accepts connections (default: the instance).",
    ),
    click.option("--no-check", is_flag=True, help="Make no TCP check of --port, as for UDP."),
    click.option(
        "--interval",
        "interval_s",
        type=Duration(above_zero=True),
        default="5s",
        show_default=True,
        help="Time between two checks.",
    ),
    click.option(
        "--check-timeout",
        "check_timeout_s",
        type=Duration(above_zero=True),
        default="2s",
        show_default=True,
        help="Timeout of a check.",
    ),
    click.option(
        "--deregister-after",
        "deregister_after_s",
        type=DURATION,
        default=0.0,
        help="Deregister the instance when it has been critical that long; 0: never.",
    ),
)
