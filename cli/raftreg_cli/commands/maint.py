"""`raftreg maint`: takes a host or an instance out, if the cluster can spare it."""

import asyncio
import shlex
from collections.abc import Mapping, Sequence
from typing import Final

import click
from click.core import ParameterSource

from raftreg.client.failures import transient
from raftreg.client.options import ParamValue, segment
from raftreg.errors import Conflict, NotFound, RaftregError, Rejected
from raftreg.model import NODE_MAINTENANCE, SERVER_SERVICE, SERVICE_MAINTENANCE_PREFIX, Status
from raftreg.schema.drains import DRAIN_PATH, DrainJson
from raftreg_cli.call import Call, with_client
from raftreg_cli.commands.this_host import require_one_address
from raftreg_cli.durations import DURATION
from raftreg_cli.harms import confirm, harms, is_accepted
from raftreg_cli.output import columns, printable
from raftreg_cli.status.host import host_report

#: Start of the notes of a maintenance check without a reason, as in Consul.
_NO_REASON: Final = "Maintenance mode is enabled for this "
_NOT_ENDED: Final = "Its agent has not ended the maintenance."
POLL_S: Final = 0.5


@click.command()
@click.option("--enable", is_flag=True, help="Start maintenance.")
@click.option("--disable", is_flag=True, help="End maintenance.")
@click.option("--node", metavar="NAME", default="", help="Another host.  [default: this one]")
@click.option("--service", metavar="ID", default="", help="One instance, not the whole host.")
@click.option(
    "--reason",
    default="",
    help="The text that `health` shows. With --disable: end only maintenance that has this reason.",
)
@click.option(
    "--wait",
    "wait_s",
    type=DURATION,
    default=0,
    help="Wait up to this time. With --enable: until the cluster can spare the host, and callers "
    "and lock holders have let go. With --disable: until its services are healthy again.",
)
@harms("leaves a service below its minimum or the cluster without a quorum")
@with_client
async def maint(
    call: Call, enable: bool, disable: bool, node: str, service: str, reason: str, wait_s: float
) -> int:
    """Start or end maintenance, which takes a host or one of its instances out of discovery.

    The leader allows it only if each service keeps its minimum of healthy instances, and the
    cluster its quorum. Maintenance lasts until --disable, also across restarts. Without --enable
    and --disable, the command lists what is in maintenance on the host. Exit code 1 if something
    remains after --wait.

    \b
    raftreg maint --enable --wait 30m --reason 'new kernel'
    raftreg maint --disable --node host-2 --service web-1
    """  # noqa: D301  # \b is click's mark for a paragraph that is not wrapped
    _check_options(call)
    drain = _Drain(call, node, service, wait_s)
    before = await drain.reasons()
    if not (enable or disable):
        shapes = [{"service_id": id_ or None, "reason": why} for id_, why in before.items()]
        rows = [(id_ or "(whole host)", why or "-") for id_, why in before.items()]
        empty = f"Nothing is in maintenance on {printable(node) or 'this host'}."
        call.show(shapes, columns(("INSTANCE", "REASON"), rows, empty))
        return 0
    shape = {"node": drain.node, "service_id": service or None, "maintenance": enable}
    if disable and reason and before.get(service, reason) != reason:
        text = (
            f"{drain.what} stays in maintenance, which has another reason: {before[service] or '-'}"
        )
        call.show(shape | {"maintenance": True}, printable(text))
        return 0
    remaining, notes = await (drain.start(reason) if enable else drain.end())
    if drain.has_ended:  # the catalog has no checks of a stopped host
        before.setdefault(service, "")
    lines = _result(drain.node, service, before, enable=enable, is_remote=bool(node))
    if remaining:
        lines = [f"{drain.what} is not {'drained' if enable else 'back'} yet:"]
        lines += (f"  {each}" for each in remaining)
    elif enable and wait_s:
        lines.append(f"{drain.what} is drained, and may be stopped.")
    text = "\n".join(map(printable, (*lines, *notes)))
    call.show(shape | ({"remaining": remaining, "notes": notes} if wait_s or node else {}), text)
    return int(bool(remaining))


def _check_options(call: Call) -> None:
    context = click.get_current_context()
    given = context.params
    if given["enable"] and given["disable"]:
        raise click.UsageError("--enable and --disable exclude each other")
    for name, meant in (("service", "the whole"), ("node", "this")):
        if not given[name] and context.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise click.UsageError(f"--{name} is empty; for {meant} host, leave it out")
    for name, option in (("service", "--service"), ("reason", "--reason"), ("wait_s", "--wait")):
        if given[name] and not (given["enable"] or given["disable"]):
            raise click.UsageError(f"{option} needs --enable or --disable")
    if not given["node"]:
        require_one_address(call)


class _Drain:
    """The maintenance of a host or instance, as one run of the command changes it.

    The leader orders the change. The agent of this host is also asked directly: that works without
    a leader, and with an agent that was not restarted after an upgrade.
    """

    def __init__(self, call: Call, node: str, service_id: str, wait_s: float) -> None:
        self._call, self._service_id, self._waits = call, service_id, bool(wait_s)
        self.node, self._is_local = node, not node
        self._now = call.client.clock.monotonic
        self._wait_s, self._end_s = wait_s, self._now() + wait_s
        self._said, self._is_forced = "", is_accepted()
        self.has_ended = False

    async def reasons(self) -> dict[str, str]:
        """Return the reasons of maintenance by the id of the instance; "" is the host itself."""
        client = self._call.client
        if self._is_local:
            report = await host_report(client)
            self.node = (
                report.node
                if report
                else (await self._call.get("/v1/agent/self"))["Config"]["NodeName"]
            )
            path, wanted = "/v1/agent/checks", '"_maintenance" in CheckID'
            checks = (await self._call.get(path, filter=wanted)).values()
        else:
            checks = await self._call.get(f"/v1/health/node/{segment(self.node)}")
            if not checks:
                await self._ask("GET")  # fails if there is no such host
        return {
            each["ServiceID"]: "" if each["Notes"].startswith(_NO_REASON) else each["Notes"]
            for each in sorted(checks, key=lambda each: each["CheckID"])
            if each["CheckID"] in (NODE_MAINTENANCE, SERVICE_MAINTENANCE_PREFIX + each["ServiceID"])
        }

    async def start(self, reason: str) -> tuple[Sequence[str], Sequence[str]]:
        """Start the maintenance; return what remains to wait for, and notes."""
        try:
            found = await self._take_place(reason)
        except RaftregError as error:
            # An old cluster has no drains. Without its host, it has nothing to keep.
            is_old = isinstance(error, NotFound) or type(error) is Rejected
            if not self._is_local or not (is_old or transient(error)):
                raise
            unguarded = f"The leader can't check whether {self.node} is needed: {error.message}"
            if self._waits or not is_old:
                confirm(unguarded)
            await self._at_agent(enable=True, reason=reason)
            unknown = ["Without the leader, callers on other hosts may not learn of it."]
            return unknown * self._waits, (unguarded,)
        if self._is_local:
            await self._at_agent(enable=True, reason=reason)
        return await self._drained(await self._followed(found, "starting"))

    async def _drained(self, found: DrainJson) -> tuple[Sequence[str], Sequence[str]]:
        """Wait until nothing remains, if that was asked for; return as `start`."""
        while self._waits and found.phase in ("starting", "active") and _remaining(found):
            if not await self._pause(_remaining(found)):
                break
            found = await self._ask_again(found)
        if found.phase not in ("starting", "active"):
            raise Conflict(
                f"the maintenance of {self.node} has ended, or its agent did not start it"
            )
        if not found.host_alive:
            return (), (f"{self.node} is down. Its agent starts the maintenance when it returns.",)
        is_started = found.phase == "active" or found.maintenance
        return _remaining(found) if self._waits or not is_started else (), found.notes * self._waits

    async def end(self) -> tuple[Sequence[str], Sequence[str]]:
        """End the maintenance; return what remains to wait for, and notes."""
        found = DrainJson(node=self.node, host_alive=True)
        try:
            found = await self._ask("DELETE")
            self.has_ended = found.phase == "ending"
        except RaftregError as error:
            if not self._is_local or not (
                transient(error) or isinstance(error, NotFound | Rejected)
            ):
                raise
        if self._is_local:
            await self._at_agent(enable=False)
        services, found = found.services, await self._followed(found, "ending")
        while self._waits:
            remaining = await self._unhealthy(found, services)
            if not remaining or not await self._pause(remaining):
                return remaining, ()
            found = await self._ask_again(found)
        if found.phase == "ending" and not found.host_alive:
            return (), (f"{self.node} is down. Its agent ends the maintenance when it returns.",)
        return [_NOT_ENDED] if found.maintenance and not self._is_local else [], ()

    async def _take_place(self, reason: str) -> DrainJson:
        """Ask for the drain until the leader allows it, or the user accepts the harm."""
        while True:
            try:
                return await self._ask("PUT", reason=reason)
            except Conflict as error:
                if not await self._pause(error.message.splitlines()):
                    advice = "" if self._waits else "\nWith --wait, the command waits until it can."
                    confirm(f"The cluster can't spare {self.what}.\n{error.message}{advice}")
                    self._end_s = self._now() + self._wait_s  # callers get their time, too
                    self._is_forced = True
                    return await self._ask("PUT", reason=reason)
            except RaftregError as error:
                if not transient(error) or not await self._pause([error.message]):
                    raise

    async def _followed(self, found: DrainJson, phase: str) -> DrainJson:
        """Wait, as long as for a response, until the agent of a live host has followed."""
        end_s = self._now() + self._call.client.timeout_s
        while found.phase == phase and found.host_alive and self._now() < end_s:
            await asyncio.sleep(POLL_S / 5)
            found = await self._ask_again(found)
        return found

    async def _unhealthy(self, found: DrainJson, services: Sequence[str]) -> list[str]:
        """Describe what keeps the host, and the services that it had, from serving."""
        if found.phase == "ending" or not found.host_alive:
            return [_NOT_ENDED if found.host_alive else "It is down."]
        try:
            node = await self._call.get(f"/v1/catalog/node/{segment(self.node)}") or {}
            checks = await self._call.get(f"/v1/health/node/{segment(self.node)}")
        except RaftregError as error:
            if not transient(error):
                raise
            return [error.message]
        names = {
            id_: row.get("Proxy", {}).get("DestinationServiceName") or row["Service"]
            for id_, row in node.get("Services", {}).items()
        }
        return [
            f"{name} is not registered there." for name in services if name not in names.values()
        ] + [
            f"{each['ServiceID'] or self.node} is critical ({each['Name']})."
            for each in checks
            if each["Status"] == Status.CRITICAL.value
            and names.get(each["ServiceID"], SERVER_SERVICE) in (*services, SERVER_SERVICE)
        ]

    async def _pause(self, reasons: Sequence[str]) -> bool:
        """Wait a moment, and say why if that is new. Return False if --wait has passed."""
        if self._now() >= self._end_s:
            return False
        text = printable(" ".join(reasons))
        if text != self._said:
            click.echo(f"{self.what} waits: {text}", err=True)
        self._said = text
        await asyncio.sleep(POLL_S * (1 + self._call.client.rng.random()))
        return True

    async def _ask_again(self, last: DrainJson) -> DrainJson:
        """Return the progress; the last one during an election or the restart of an agent."""
        try:
            return await self._ask("GET")
        except RaftregError as error:
            if not transient(error):
                raise
            return last

    async def _ask(self, method: str, **params: ParamValue) -> DrainJson:
        params |= {"service": self._service_id or None, "force": self._is_forced}
        path = DRAIN_PATH + segment(self.node)
        found: DrainJson = (await self._call.client.request(method, path, params=params)).json(
            DrainJson
        )
        return found

    async def _at_agent(self, *, enable: bool, reason: str = "") -> None:
        """Change the maintenance at this host's agent. `NotFound` lists similar ids."""
        agent, wanted = self._call.client.agent, self._service_id
        if not wanted:
            await agent.maintenance(enable, reason=reason)
            return
        try:
            await agent.service_maintenance(wanted, enable, reason=reason)
        except NotFound:
            meant = sorted(
                id_ for id_, row in (await agent.services()).items() if row.name == wanted
            )
            advice = (
                f"--service takes the ID of an instance: {', '.join(meant)}"
                if meant
                else "add --node with the host of the instance, which `raftreg services show` names"
            )
            raise NotFound(f"this host has no instance with the ID {wanted!r}; {advice}") from None

    @property
    def what(self) -> str:
        """The host or the instance, for a sentence."""
        return printable(f"{self._service_id} on {self.node}" if self._service_id else self.node)


def _remaining(found: DrainJson) -> Sequence[str]:
    is_due = found.phase == "starting" and found.host_alive
    return ["Its agent has not started the maintenance."] if is_due else found.remaining


def _result(
    node: str, service_id: str, before: Mapping[str, str], *, enable: bool, is_remote: bool
) -> list[str]:
    """Describe a change of maintenance, and what other maintenance still keeps out of discovery."""
    subject = f"{service_id} on {node}" if service_id else node
    if enable and service_id in before:
        return [f"{subject} is already in maintenance, and keeps its first reason."]
    if enable:
        left_out = "it" if service_id else "its instances"
        return [f"{subject} is in maintenance: discovery leaves {left_out} out."]
    lines = [f"{subject} is {'no longer' if service_id in before else 'not'} in maintenance."]
    if service_id and "" in before:
        command = "raftreg maint --disable" + (f" --node {shlex.quote(node)}" * is_remote)
        lines.append(f"The whole host is still in maintenance: `{command}` ends that.")
    elif not service_id and (others := [id_ for id_ in before if id_]):
        lines.append(f"Still in maintenance, until --disable --service ID: {', '.join(others)}.")
    return lines
