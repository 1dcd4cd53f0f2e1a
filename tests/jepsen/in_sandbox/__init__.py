"""Programs that tests run inside a sandbox, by `python -m tests.jepsen.in_sandbox.enter`."""
