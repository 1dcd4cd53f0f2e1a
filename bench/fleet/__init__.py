"""A simulator of thousands of agents, against three real servers with TLS and access control.

A simulated agent (`agent`) is made of the real agent's parts: links, choice of servers, lease,
syncs, pings and view. Three things are replaced, so that a small machine carries 10,000 of them:

* `wire`, `transport`: a minimal HTTP client in place of aiohttp;
* `renewals`: a timer repeats the last renewal for as long as the response is "ok";
* `view`: an agent keeps the index of its view, but no rows.

All processes have a clock that slows down while the machine lacks CPU time (`slow_clock`, `run`).

The agents run in worker processes (`worker`), which take `orders` from `fleet`. `events` does
something to a fleet, and `outcome` measures the effect. docs/internals/fleets.md has the results.
"""
