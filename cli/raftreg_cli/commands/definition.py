"""Service definitions of `raftreg services register` and `run`: from options, or from a file."""

import functools
from collections.abc import Callable
from typing import Any, Final

import click
import msgspec

from raftreg.client.liveness.port_check import FOLLOWS_INSTANCE
from raftreg.config import is_setting, join_host_port, reachable, split_host_port
from raftreg.config.files import decoded
from raftreg.durations import format_duration
from raftreg.errors import ConfigurationError, InvalidRequest
from raftreg.schema.coerce import suggestion
from raftreg.schema.definition_files import DefinitionFile, definitions_in
from raftreg_cli.durations import DURATION, Duration

_FILE_BYTES_MAX: Final = 1 << 20
_FILE_FIELDS: Final = ("service", "services", "check", "checks")


class ServiceOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Values of the options that describe a service.

    Attributes:
        name, service_id, address, port, tags: As in the registration.
        meta: "key=value" texts.
        check_http: URL that answers 2xx while the service is healthy.
        check_tcp: "host:port" that accepts connections; "": the service's own address and port.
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
        if fields["check_http"] and fields["check_tcp"] is not None:
            raise click.UsageError("--check-http and --check-tcp exclude each other")
        service = ServiceOptions(**fields) if fields["name"] else None
        return command(*args, service=service, **options)

    for option in reversed(_OPTIONS):
        run = option(run)
    return run  # type: ignore[return-value]  # the same function with more options


def definition(service: ServiceOptions) -> dict[str, Any]:
    """Return the JSON object for /v1/agent/service/register.

    Raises:
        click.UsageError: A TCP check has no port.
        click.BadParameter: An option is malformed.
    """
    found: dict[str, Any] = {
        "Name": service.name,
        "ID": service.id,
        "Tags": list(service.tags),
        "Meta": dict(_pair(text) for text in service.meta),
        "Port": service.port,
    }
    if service.address:
        found["Address"] = service.address
    if check := _check(service):
        found["Check"] = check
    return found


def _check(service: ServiceOptions) -> dict[str, Any] | None:
    """Return the check that the options describe; None without one."""
    if service.check_http:
        target = {"HTTP": service.check_http}
    elif service.check_tcp is not None:
        target = {"TCP": _tcp_target(service)}
        if not service.check_tcp and not service.address:
            target["Notes"] = FOLLOWS_INSTANCE
    else:
        return None
    timing = {
        "Interval": format_duration(service.interval_s),
        "Timeout": format_duration(service.check_timeout_s),
    }
    if service.deregister_after_s:
        timing["DeregisterCriticalServiceAfter"] = format_duration(service.deregister_after_s)
    return {**target, **timing}


def _tcp_target(service: ServiceOptions) -> str:
    """Return the address for a TCP check: the given one, or that of the service."""
    if service.check_tcp:
        try:
            host, port = split_host_port(service.check_tcp, service.port)
        except ConfigurationError as problem:
            raise click.BadParameter(problem.message, param_hint="--check-tcp") from None
        return join_host_port(host, port)
    if not service.port:
        raise click.UsageError("--check-tcp needs --port, or an address: --check-tcp HOST:PORT")
    return join_host_port(reachable(service.address or "127.0.0.1"), service.port)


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
        found = definitions_in(decoded(file.read(_FILE_BYTES_MAX + 1), file.name))
    except InvalidRequest as problem:
        named = file.name in problem.message
        raise problem if named else InvalidRequest(f"{file.name}: {problem.message}") from None
    for name in found.others:
        if not is_setting(name):
            raise InvalidRequest(
                f"{file.name}: unknown field {name!r}{suggestion(name, _FILE_FIELDS)}"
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
    click.option("--id", "service_id", help="Id of the instance (default: the name)."),
    click.option("--address", help="Address of the instance (default: the node's)."),
    click.option("--port", type=click.IntRange(0, 65_535), default=0, help="Port of the instance."),
    click.option("--tag", "tags", multiple=True, help="Tag of the instance. Repeatable."),
    click.option("--meta", multiple=True, metavar="KEY=VALUE", help="Metadata. Repeatable."),
    click.option(
        "--check-http", metavar="URL", help="Health check: passes while this URL responds with 2xx."
    ),
    click.option(
        "--check-tcp",
        is_flag=False,
        flag_value="",
        default=None,
        metavar="[HOST:PORT]",
        help="Health check: passes while this address accepts connections (default: the instance).",
    ),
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
