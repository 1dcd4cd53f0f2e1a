"""Types of setting values with their bounds, and the command-line flags of settings."""

from typing import Annotated, Any, Final, get_args, get_origin

import msgspec

#: Marks numbers of seconds: a setting also takes them as text with a unit (`10s`, `1m30s`).
DURATION: Final = "duration"
#: 0 takes any free port; only where settings are made in code (tests), `load` refuses it.
Port = Annotated[int, msgspec.Meta(ge=0, le=65_535)]
#: As `Port`; -1 turns the listener off.
OptionalPort = Annotated[int, msgspec.Meta(ge=-1, le=65_535)]
Seconds = Annotated[float, msgspec.Meta(gt=0, extra={DURATION: True})]
Ttl = Annotated[int, msgspec.Meta(ge=0, le=2_147_483_647, extra={DURATION: True})]
Count = Annotated[int, msgspec.Meta(ge=1)]
#: One to 128 letters, digits, "_", "-" and "." that neither begin nor end with "-" or ".".
Label = Annotated[
    str,
    msgspec.Meta(
        pattern=r"^[A-Za-z0-9_](?:[A-Za-z0-9_.-]{0,126}[A-Za-z0-9_])?$",
        description="1 to 128 letters, digits, _, - and . without - or . at either end",
    ),
]
NodeId = Annotated[
    str,
    msgspec.Meta(
        pattern=r"^([0-9A-Fa-f]{8}(-[0-9A-Fa-f]{4}){3}-[0-9A-Fa-f]{12})?$",
        description="a UUID, such as uuidgen prints",
    ),
]
#: What clients may read of a host; names that begin with "consul-" are the registry's own.
NodeMeta = dict[
    Annotated[str, msgspec.Meta(max_length=128, pattern="^(?!consul-).")],
    Annotated[str, msgspec.Meta(max_length=512)],
]


class Flag(msgspec.Struct, frozen=True, kw_only=True):
    """Command-line flag of a setting, as in `port: Annotated[Port, Flag(help="…")]`.

    Attributes:
        help: Text for `--help`, without the default.
        metavar: Placeholder for the value; "": that of its type.
        name: Name of the flag; "": that of the field (`--http-port` for `http_port`).
        alias: Second name of the flag; "" for none.
        hidden: `--help` does not show the flag.
        default: Description of the default; "": the default itself, unless it is empty.
    """

    help: str
    metavar: str = ""
    name: str = ""
    alias: str = ""
    hidden: bool = False
    default: str = ""


def split_flag(hint: Any) -> tuple[Any, Flag | None]:
    """Separate the type of a setting from its `Flag`; None for a setting without a flag."""
    if get_origin(hint) is not Annotated:
        return hint, None
    kind, *notes = get_args(hint)
    flag = next((note for note in notes if isinstance(note, Flag)), None)
    bounds = [note for note in notes if note is not flag]
    return (Annotated[(kind, *bounds)] if bounds else kind), flag


def is_duration(hint: Any) -> bool:
    """Return whether a type is a number of seconds, which may also be a text such as "10s"."""
    notes = get_args(hint)[1:] if get_origin(hint) is Annotated else ()
    return any((getattr(note, "extra", None) or {}).get(DURATION) for note in notes)
