"""`raftreg lock`: a program runs only while the lock is held."""

import asyncio
import json
import signal
import sys

import pytest

from raftreg.client.api import RegistryClient
from raftreg.client.lock import LOCK_FLAGS
from tests.cli.conftest import Dev, command_line
from tests.support.waiting import until

pytestmark = pytest.mark.system

_WAIT_S_MAX = 30.0
_HOLD = (
    "import os, signal, time; signal.signal(signal.SIGTERM, lambda *_: os._exit(0));"
    "print(os.environ['CONSUL_LOCK_HELD'], os.environ['RAFTREG_FENCING_TOKEN'], flush=True)\n"
    "while True: time.sleep(0.05)"
)


async def _start(dev: Dev, prefix: str, *options: str) -> asyncio.subprocess.Process:
    return await asyncio.create_subprocess_exec(
        *command_line("lock", *options, prefix, "--", sys.executable, "-c", _HOLD),
        env=dev.environment(),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )


async def _held(process: asyncio.subprocess.Process) -> int:
    """Waits until the program runs; gives its fencing token."""
    assert process.stdout is not None
    async with asyncio.timeout(_WAIT_S_MAX):
        held, token = (await process.stdout.readline()).split()
    assert held == b"true"
    return int(token)


async def test_one_at_a_time_and_the_token_grows(dev: Dev) -> None:
    """The second waits for the first; its fencing token is larger; nothing stays behind."""
    first = await _start(dev, "cli/lock/turns")
    token = await _held(first)
    second = await _start(dev, "cli/lock/turns")
    first.send_signal(signal.SIGTERM)
    assert await first.wait() == 0
    assert await _held(second) > token
    second.send_signal(signal.SIGTERM)
    assert await second.wait() == 0
    async with RegistryClient([dev.http]) as client:
        assert await client.kv.get("cli/lock/turns/.lock") is None


async def test_the_layout_is_that_of_consul(dev: Dev) -> None:
    """PREFIX/.lock with the flags of `consul lock`, held by a session with a TTL."""
    process = await _start(dev, "cli/lock/layout", "--name", "mine")
    await _held(process)
    async with RegistryClient([dev.http]) as client:
        entry = await client.kv.get("cli/lock/layout/.lock")
        assert entry is not None
        assert entry.flags == LOCK_FLAGS == 3304740253564472344
        session = await client.session.info(entry.session or "")
        assert session is not None
        assert (session.name, session.ttl_s) == ("mine", 15.0)
    process.send_signal(signal.SIGTERM)
    await process.wait()


async def test_a_lost_lock_ends_the_program(dev: Dev) -> None:
    """If another client destroys the session, the program gets SIGTERM and the exit code is 5."""
    process = await _start(dev, "cli/lock/lost")
    await _held(process)
    async with RegistryClient([dev.http]) as client:
        entry = await client.kv.get("cli/lock/lost/.lock")
        assert entry is not None
        await client.session.destroy(entry.session or "")
    _, err = await process.communicate()
    assert process.returncode == 5
    assert b"no longer held" in err or b"has ended" in err


async def test_wait_0_tries_once(dev: Dev) -> None:
    """If the lock is held, the command ends with a conflict and never runs the program."""
    holder = await _start(dev, "cli/lock/busy")
    await _held(holder)
    second = await _start(dev, "cli/lock/busy", "--wait", "0")
    out, _ = await second.communicate()
    assert (second.returncode, out) == (5, b"")
    holder.send_signal(signal.SIGTERM)
    await holder.wait()


async def test_hold_keeps_a_later_host_from_repeating_a_short_job(dev: Dev) -> None:
    async def job(hold: str) -> asyncio.subprocess.Process:
        options = ("--try", "0s", "--hold", hold, "--lock-delay", "0", "cli/lock/cron")
        return await asyncio.create_subprocess_exec(
            *command_line("lock", *options, "--", "sh", "-c", "echo ran; exit 7"),
            env=dev.environment(),
            stdout=asyncio.subprocess.PIPE,
        )

    async def holding() -> asyncio.subprocess.Process:
        process = await job("1h")
        assert await process.stdout.readline() == b"ran\n"
        later = await job("1h")
        assert (await later.stdout.read(), await later.wait()) == (b"", 5)
        return process

    assert await (await job("100ms")).wait() == 7
    first = await holding()
    first.terminate()  # releases the lock
    await first.wait()
    second = await holding()
    async with RegistryClient([dev.http]) as client:
        await client.session.destroy((await client.kv.get("cli/lock/cron/.lock")).session)
    assert await second.wait() == 7  # not 5: the job has run to its end


async def test_sigterm_while_waiting_leaves_no_session(dev: Dev) -> None:
    """SIGTERM during the wait ends the session at once, not after its TTL."""
    holders = [await _start(dev, "cli/lock/wait", "-n", "2") for _ in range(2)]
    await asyncio.gather(*map(_held, holders))
    waiter = await _start(dev, "cli/lock/wait", "-n", "2", "--name", "gives-up")
    async with RegistryClient([dev.http]) as client:

        async def sessions() -> dict[str, str]:
            return {one.name: one.id for one in await client.session.list()}

        async def contends() -> bool:  # its key shows that it knows the id of its session
            session = (await sessions()).get("gives-up")
            return bool(session and await client.kv.get(f"cli/lock/wait/{session}"))

        await until("it waits for a permit", contends)
        waiter.send_signal(signal.SIGTERM)
        assert await waiter.wait() == 128 + signal.SIGTERM
        assert "gives-up" not in await sessions()
    for holder in holders:
        holder.send_signal(signal.SIGTERM)
        await holder.wait()


async def test_a_semaphore_lets_so_many_in(dev: Dev) -> None:
    """With -n 2 two programs run and a third waits; the layout is that of `consul lock -n 2`."""
    prefix = "cli/lock/two"
    first = await _start(dev, prefix, "-n", "2")
    await _held(first)
    second = await _start(dev, prefix, "-n", "2")
    newest = await _held(second)
    async with RegistryClient([dev.http]) as client:
        entries = {entry.key: entry for entry in await client.kv.list(f"{prefix}/")}
        lock = entries.pop(f"{prefix}/.lock")
        sessions = {entry.session for entry in entries.values()}
        assert {entry.flags for entry in entries.values()} == {0xE0F69A2BAA414DE0}
        assert lock.flags == 0xE0F69A2BAA414DE0
        assert set(entries) == {f"{prefix}/{session}" for session in sessions}
        assert json.loads(lock.value) == {"Limit": 2, "Holders": dict.fromkeys(sessions, True)}

        refused = await _start(dev, prefix, "-n", "2", "--try", "0s")
        _, err = await refused.communicate()
        assert (refused.returncode, b"no free permit" in err) == (5, True)
        other = await _start(dev, prefix, "-n", "3")
        _, err = await other.communicate()
        assert (other.returncode, b"has a limit of 2" in err) == (5, True)

        third = await _start(dev, prefix, "-n", "2")
        first.send_signal(signal.SIGTERM)
        assert await first.wait() == 0
        assert await _held(third) > newest
        for program in (second, third):
            program.send_signal(signal.SIGTERM)
            assert await program.wait() == 0
        assert await client.kv.list(f"{prefix}/") == []


async def test_a_dead_holder_makes_room(dev: Dev) -> None:
    """After the session of a holder has ended, its program is stopped and the next one starts."""
    prefix = "cli/lock/dead"
    first = await _start(dev, prefix, "-n", "2")
    await _held(first)
    second = await _start(dev, prefix, "-n", "2")
    await _held(second)
    async with RegistryClient([dev.http]) as client:
        session = next(
            entry.session for entry in await client.kv.list(f"{prefix}/") if entry.session
        )
        third = await _start(dev, prefix, "-n", "2")
        await client.session.destroy(session)
        delay = await client.kv.get(f"{prefix}/.lock-delay/{session}")
        assert delay is not None
        await client.kv.delete(delay.key)  # the simulator waits for its expiry
    await _held(third)
    programs = (first, second, third)
    async with asyncio.TaskGroup() as group:
        ends = [group.create_task(program.wait()) for program in programs]
        ended, _ = await asyncio.wait(
            ends, timeout=_WAIT_S_MAX, return_when=asyncio.FIRST_COMPLETED
        )
        assert [end.result() for end in ended] == [5]
        for program in programs:
            if program.returncode is None:
                program.send_signal(signal.SIGTERM)


async def test_the_programs_exit_code_can_be_ignored(dev: Dev) -> None:
    """With --no-child-exit-code the exit code is always 0."""
    for option, code in (("--child-exit-code", 7), ("--no-child-exit-code", 0)):
        process = await asyncio.create_subprocess_exec(
            *command_line("lock", option, "cli/lock/code", "--", "sh", "-c", "exit 7"),
            env=dev.environment(),
        )
        assert await process.wait() == code


@pytest.mark.parametrize("end", ["loss", signal.SIGTERM, signal.SIGKILL])
async def test_the_commands_of_a_shell_end_with_it(dev: Dev, end: str | signal.Signals) -> None:
    """A command and an orphan ignore SIGTERM. Their output is closed only when both have ended."""
    prefix, stubborn = f"cli/lock/shell-{end}", "(trap '' TERM; echo true 1; exec sleep 90)"
    script = f"({stubborn} &); {stubborn}; echo next"
    process = await asyncio.create_subprocess_exec(
        *command_line("lock", "--grace", "100ms", prefix, "--", "sh", "-c", script),
        env=dev.environment(),
        stdout=asyncio.subprocess.PIPE,
    )
    for _ in range(2):
        await _held(process)
    if isinstance(end, signal.Signals):
        process.send_signal(end)
    else:
        async with RegistryClient([dev.http]) as client:
            await client.kv.delete(f"{prefix}/.lock")
    async with asyncio.timeout(_WAIT_S_MAX):
        assert await process.communicate() == (b"", None)


def test_the_program_gets_its_options(raftreg) -> None:
    """`-n` after the program is not the number of holders."""
    ran = raftreg("lock", "cli/lock/head", "head", "-n", "2", stdin=b"1\n2\n3\n")
    assert (ran.code, ran.out) == (0, "1\n2\n")
