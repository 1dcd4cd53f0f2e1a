"""`python -m bench.generator`: read a job from stdin, write its result to stdout."""

import gc
import sys
from typing import assert_never

import msgspec

from bench.generator import closed_loop, dns_queries, etcd_calls, paced, watching
from bench.generator.jobs import AnyJob, DnsJob, Job, PacedJob, Tally, WatchJob, WatchTally


def run(job: AnyJob) -> Tally | WatchTally:
    """Execute a job.

    Raises:
        OSError: The address can't be reached.
        TimeoutError: Some requests were never answered.
        ValueError: The job or a response is invalid.
    """
    match job:
        case Job():
            return etcd_calls.run(job) if job.etcd else closed_loop.run(job)
        case PacedJob():
            return paced.run(job)
        case DnsJob():
            return dns_queries.run(job)
        case WatchJob():
            return watching.run(job)
        case _:
            assert_never(job)


def main() -> None:
    """Read the job, execute it, and write the result."""
    job = msgspec.json.decode(sys.stdin.buffer.readline(), type=AnyJob)
    gc.freeze()
    gc.disable()  # garbage collection would distort the results; the run is short
    sys.stdout.buffer.write(msgspec.json.encode(run(job)))


if __name__ == "__main__":
    main()
