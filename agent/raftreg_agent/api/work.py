"""Takes the reports of long-running programs, and lists the work that keeps failing in them.

A program must be heard after its token has lost its rights, so a report needs no permission.
Instead each sender has its own limited table, and its texts are marked as its own.
"""

from collections.abc import Iterator
from itertools import chain, islice, zip_longest
from typing import Final, NamedTuple
from zlib import crc32

import msgspec
from aiohttp import web

from raftreg.client.failures import DENIALS
from raftreg.core.access.principals import Accepted
from raftreg.core.access.records import Mode, hash_secret
from raftreg.decoding import JsonDecoder
from raftreg.errors import InvalidRequest
from raftreg.http.access.authorizer import AUTHORIZER
from raftreg.http.access.permissions import PUBLIC, AclNotFound
from raftreg.http.access.redaction import without_secrets
from raftreg.http.connection_kind import is_from_this_host
from raftreg.http.operation import route
from raftreg.http.request_body import read_body
from raftreg.http.request_origin import agent_of
from raftreg.problems import LOOK_EVERY_S, Problem
from raftreg.problems.thresholds import KEYS_MAX, RUNS_WELL, Failures
from raftreg.problems.work import NAMES_MAX, SHOWN_MAX, WORK_PATH, WorkReport
from raftreg_agent.local import LocalAgent

SENDERS_MAX: Final = 64
#: A standing program is missed after this time without a report, and until `FORGOTTEN_S`.
SILENT_S: Final = 90.0
FORGOTTEN_S: Final = 3600.0
_BODY_BYTES_MAX: Final = 64 << 10
_reports: Final = JsonDecoder[WorkReport](WorkReport)


class _Sender(NamedTuple):
    """The origin of reports: an address ("" for this host), and a token or its holder."""

    address: str
    token: str
    is_known: bool


class WorkRoutes:
    """Handler of the reports, and source of their problems."""

    def __init__(self, local: LocalAgent) -> None:
        self._now = local.now
        #: Failures by program and work, and the last token. The newest sender is the last.
        self._senders: dict[_Sender, tuple[Failures[tuple[str, str]], Accepted | None]] = {}
        #: Time of the last report of the standing programs of this host, the newest last.
        self._heard_s: dict[str, float] = {}
        self._looked_s = self._now()
        local.problems.add_source(self._problems)

    @route(f"PUT {WORK_PATH}", needs=PUBLIC, body=WorkReport)
    async def report(self, request: web.Request) -> web.Response:
        """Accepts a program's report of its failing work, for the list of problems.

        Not in Consul. A caller on another host needs a token that is valid, or was so.
        """
        sender, token = _sender_of(request)
        try:
            report = _reports.decode(await read_body(request, _BODY_BYTES_MAX, "report"))
        except msgspec.DecodeError as error:
            raise InvalidRequest(f"Request decode failed: {error}") from error
        # Not by token, which may be rotated. Programs elsewhere may move on to another server.
        if report.life and not sender.address:
            self._heard_s.pop(report.program, None)
            if report.life == "runs":
                heard = [*self._heard_s.items(), (report.program, self._now())]
                self._heard_s = dict(heard[-KEYS_MAX:])
        if sender in self._senders or {it for _, it in report.attempts} - {"", RUNS_WELL}:
            new = Failures[tuple[str, str]](self._now, keys_max=4 * NAMES_MAX)
            failures, _ = self._senders.pop(sender, (new, None))
            self._senders[sender] = failures, token
            for name, cause in report.attempts:
                failures.note((report.program, name), cause, about=dict(report.about).get(name, ""))
            if len(self._senders) > SENDERS_MAX:  # other hosts give way first
                del self._senders[min(self._senders, key=lambda each: not each.address)]
        return web.Response()

    def _problems(self) -> Iterator[Problem]:
        """Yield a problem for each program. Senders take turns, and warnings come last."""
        turns = zip_longest(*(_of_sender(key, *each) for key, each in self._senders.items()))
        found = sorted(filter(None, chain(*turns, self._silent())), key=lambda each: each.warning)
        yield from islice(found, SHOWN_MAX)

    def _silent(self) -> Iterator[Problem]:
        """Yield the missed programs. A stall forgets the others, whose last report may be lost."""
        before_s, self._looked_s = self._looked_s, self._now()
        has_stalled = self._looked_s - before_s > 2 * LOOK_EVERY_S
        for program, heard_s in reversed([*self._heard_s.items()]):
            silent_s = self._looked_s - heard_s
            if silent_s > FORGOTTEN_S or (has_stalled and before_s - heard_s <= SILENT_S):
                del self._heard_s[program]
            elif silent_s > SILENT_S:
                fact = f"`{program}` no longer reports, and did not say that it was stopped."
                remedy = "Start it again. If it is no longer needed, this ends within an hour."
                part = f"{crc32(program.encode()):08x}"
                yield Problem("program_failing", _shown(fact), remedy, warning=True, part=part)


def _shown(text: str) -> str:
    return "".join(char if char.isprintable() else " " for char in without_secrets(text))


def _sender_of(request: web.Request) -> tuple[_Sender, Accepted | None]:
    """Return sender and token of a request. Raises `AclNotFound` for a stranger on another host."""
    is_local = is_from_this_host(request.transport) and not agent_of(request)
    address = "" if is_local else request.remote or "another host"
    authorizer, token = request.app.get(AUTHORIZER), None
    if authorizer and authorizer.is_on and (secret := authorizer.token_of(request).secret):
        authorizer.principals.find(secret, authorizer.now_ms())
        token = authorizer.principals.accepted.get(hash_secret(secret))
    is_known = token is not None or authorizer is None or authorizer.mode is not Mode.ENFORCE
    if address and not is_known:
        raise AclNotFound
    # Each login makes a new token, so a program that restarts is known by its subject.
    owner = token and (token.origin.holder if token.origin.method else token.accessor)
    return _Sender(address, owner or "", is_known), token


def _of_sender(
    sender: _Sender, failures: Failures[tuple[str, str]], token: Accepted | None
) -> Iterator[Problem]:
    programs: dict[str, list[tuple[str, str]]] = {}
    for (program, name), cause in sorted(failures.lasting().items()):
        programs.setdefault(program, []).append((name, cause))
    origin = f" at {sender.address}" if sender.address else ""
    origin += f" (token {token.accessor[:8]})" if token else ""
    for program, rows in programs.items():
        told = " ".join(f"{name} keeps failing: {cause}." for name, cause in rows[:2])
        about = [it for name, _ in rows if (it := failures.about((program, name)))[:4] == "key "]
        is_denied = any(cause.startswith(DENIALS) for _, cause in rows)
        yield Problem(
            "program_failing",
            _shown(f"`{program}`{origin} reports: {told}"),
            "The log of that program has more.",
            warning=bool(sender.address) or not sender.is_known,
            part=f"{crc32(repr((sender, program)).encode()):08x}",  # it is logged
            about=(f"token {token.accessor}",) if token and is_denied else tuple(about),
        )
