"""Parts of the scenario `operations`, which measures the CPU time of an ordinary use of everything.

An `operation.Operation` has a name, a scope (one thing, or everything) and a step that runs it
once. A step is `async def step(site, kept)`: `site.Site` is a filled cluster, and `kept["n"]` is a
number that no other call has. It raises `BenchFailure` if the operation fails.

    Operation(name="kv get", scope=Scope.ONE, run=step, in_consul=True, at_once=1)

`table.operations` lists all of them: `routes`, `clients` and `commands`. `clusters` starts and
fills the sites, and `meter` measures the CPU time of this process, of the child processes that it
has waited for, and of the cluster.
"""
