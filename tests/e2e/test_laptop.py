"""A person who has joined a cluster runs `raftreg dev`, in a network of its own."""

import sys
from pathlib import Path

from tests.docs.page import steps
from tests.docs.terminal import terminal
from tests.support.tools import find

APP = """
from wsgiref.simple_server import demo_app, make_server
from raftreg.service import register
make_server("127.0.0.1", 8080, register(demo_app, "app")).serve_forever()
"""
PAGE = """
```console
$ raftreg init --dir s1 --node s1 --bind 127.0.0.1 --set http_port=18500 --set dns_port=-1
…
$ raftreg server --config s1/server.toml   # keeps running
$ curl -s 127.0.0.1:18500/v1/status/leader
"127.0.0.1:8300"
$ RAFTREG_DIR=s1 raftreg kv put where production
$ RAFTREG_DIR=s1 raftreg invite --user ops --admin | grep ^rr1- | raftreg join -
…
ops has joined dc1. …
…
$ raftreg kv get where
production
$ python3 app.py 2> app.log &
$ cat app.log
…
…can't register app, and keeps trying: this needs an agent on this machine…
…
$ raftreg dev 2> dev.log &
$ cat dev.log
…
  export RAFTREG_CONTEXT=dev
…
$ raftreg kv get where   # exit code 2
Error: two registries could be meant, so nothing was sent. Choose one:
  `raftreg dev`: raftreg context use dev
  the cluster that you have joined, at https://127.0.0.1:8501: raftreg context use dc1
$ cat app.log
…
…can't register app, and keeps trying: two registries could be meant…
…
$ export RAFTREG_CONTEXT=dev
$ curl -s 127.0.0.1:8500/v1/agent/services
{}
$ raftreg kv put where dev
$ RAFTREG_CONTEXT= RAFTREG_DIR=~/.config/raftreg raftreg kv get where
production
$ RAFTREG_CONTEXT=dc1 raftreg kv put greeting hello
Writing to context dc1.
Wrote 5 bytes to greeting.
$ kill $!; wait $!; unset RAFTREG_CONTEXT
$ raftreg kv get where
production
```
"""


async def test_nothing_goes_to_dev_or_to_the_cluster_unless_it_is_the_only_choice(tmp_path):
    find("curl")
    async with terminal(tmp_path, Path(sys.executable).parent) as shell:
        (tmp_path / "home" / "app.py").write_text(APP)
        for step in steps(PAGE):
            await shell.follow(step)
