"""Load generator, a process of its own, so that its load does not mix with other work.

`python -m bench.generator` reads a job as JSON from stdin and writes the result as JSON to stdout.
`jobs` defines both. `closed_loop` sends HTTP requests as fast as they are answered, `paced` at a
fixed rate; `watching` holds blocking queries, `dns_queries` sends DNS queries, `etcd_calls`
sends gRPC calls to etcd. `requests` builds the bytes of all HTTP requests in advance.
"""
