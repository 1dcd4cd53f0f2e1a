"""Lasting troubles of this host's proxies, as problems of the host. Pure."""

from collections.abc import Iterable, Iterator
from shlex import quote
from typing import Final, NamedTuple

from msgspec.structs import replace

from raftreg.mesh.edge import CLASH_REMEDY
from raftreg.mesh.stats.report import MeshReport
from raftreg.problems import LOOK_EVERY_S, SETTLE_S, Problem
from raftreg.problems.installation import installation_problems
from raftreg_agent.mesh.roster import KnownProxy

#: A trouble ends when it was not seen for this long.
UNSEEN_S: Final = 1.5 * LOOK_EVERY_S
TROUBLES_MAX: Final = 100


class _Seen(NamedTuple):
    problem: Problem
    first_s: float
    last_s: float


class ProxyProblems:
    """The troubles of proxies by kind and service. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._seen: dict[tuple[str, str], _Seen] = {}

    def reported(self, report: MeshReport, now_s: float) -> None:
        """Note the troubles that a sidecar reports."""
        service, troubles = report.service, report.troubles
        if troubles.registration:
            fact = f"The sidecar of {service} can't register: {_sentence(troubles.registration)}"
            remedy = "Correct that; the sidecar keeps trying."
            self._see(service, Problem("sidecar_not_registered", fact, remedy), now_s)
        if troubles.ports:
            fact = f"The sidecar of {service} can't listen on {_sentence(troubles.ports)}"
            remedy = "Use another port, or stop the program that has it: `sudo ss -ltnp` shows it."
            remedy += " If the address of the host has changed, restart the sidecar."
            self._see(service, Problem("sidecar_port_unusable", fact, remedy), now_s)
        if troubles.clash:
            fact = f"The edge {service!r} and a service on its host need the same port, so one of "
            fact += f"them does not work: {_sentence(troubles.clash)}"
            remedy = _sentence(CLASH_REMEDY.capitalize())
            self._see(service, Problem("edge_port_clash", fact, remedy), now_s)
        if troubles.not_http:
            fact = f"The sidecar of {service} refuses all calls to {_sentence(troubles.not_http)}"
            fact += " It expects HTTP, but the program sends TLS or another protocol."
            remedy = 'Set "Protocol": "tcp" in the service-defaults of the called service, or let '
            remedy += "the program send plain HTTP."
            about = tuple(f"service {name}" for name in troubles.not_http.split(", "))
            self._see(service, Problem("sidecar_protocol_wrong", fact, remedy, about=about), now_s)
        if troubles.work:
            fact = f"The sidecar of {service} reports: {_sentence(troubles.work)}"
            self._see(service, Problem("work_failing", fact, "Its log has more."), now_s)
        for problem in installation_problems(f"The sidecar of {service}", troubles.installation):
            self._see(service, problem, now_s)

    def token_refused(self, service: str, now_s: float) -> None:
        """Note that the report of a proxy was refused."""
        problem = Problem(
            "sidecar_token_refused",
            f"The token of a sidecar or MeshClient of {service} is refused, so it gets no "
            "configuration and no certificate.",
            f"On that host, run `sudo raftreg grant {quote(service)}`, with --user if it runs as "
            f"another user. Or give it a token with service:write on {service}. If its token is "
            "from `raftreg login`, read that command's output. Restart it unless it reads a token "
            "file.",
        )
        self._see(service, problem, now_s)

    def present(self, proxies: Iterable[KnownProxy], now_s: float) -> Iterator[Problem]:
        """Yield the lasting troubles. Call this every `LOOK_EVERY_S`, with the known proxies."""
        for proxy in proxies:
            asked = proxy.request
            if asked.error and proxy.open_requests:
                problem = Problem(
                    "sidecar_config_refused",
                    f"A proxy of {asked.service} rejects its new configuration: "
                    + _sentence(asked.error),
                    "Correct that, or undo the last change in `raftreg config history`.",
                )
                self._see(asked.service, problem, now_s)
        self._seen = {k: each for k, each in self._seen.items() if now_s - each.last_s < UNSEEN_S}
        for (_, service), each in self._seen.items():
            if each.last_s - each.first_s >= SETTLE_S - LOOK_EVERY_S:  # the leader hears it later
                yield replace(each.problem, subject=f"service {service}")

    def _see(self, service: str, problem: Problem, now_s: float) -> None:
        known = self._seen.get(key := (problem.code, service))
        if service.isprintable() and (known or len(self._seen) < TROUBLES_MAX):
            self._seen[key] = _Seen(problem, known.first_s if known else now_s, now_s)


def _sentence(text: str) -> str:
    """Return the text of a proxy on one line, with a period."""
    return "".join(each if each.isprintable() else " " for each in text).rstrip(". ") + "."
