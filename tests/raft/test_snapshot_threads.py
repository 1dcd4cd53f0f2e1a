"""The threads that write snapshots."""

import asyncio
import threading

from raftreg.raft.snapshots.threads import SnapshotThreads


async def test_a_job_that_ends_with_its_server_does_not_touch_the_closed_log():
    threads, began, results = SnapshotThreads(lambda: None), threading.Event(), []
    threads.run(began.set, results.append)
    began.wait()
    threads.stop()
    for _ in range(3):
        await asyncio.sleep(0)
    assert results == []
