"""An owner, an auditor and a person with a role work on a cluster from `init`."""

import sys
from pathlib import Path

from tests.docs.page import steps
from tests.docs.terminal import terminal
from tests.support.tools import find

PAGE = """
```console
$ raftreg init --dir s1 --node s1 --bind 127.0.0.1 --set http_port=18500 --set dns_port=-1
…
$ raftreg server --config s1/server.toml   # keeps running
$ curl -s 127.0.0.1:18500/v1/status/leader
"127.0.0.1:8300"
$ export RAFTREG_DIR=s1
$ raftreg acl policy create lookups --rules @lookups.hcl > /dev/null
$ raftreg acl role create lookups --policy lookups > /dev/null
$ raftreg invite --user bob --owner-of web --token-ttl 30d | grep ^rr1- | raftreg join --dir bob -
Invitation … is for bob (owner of web), and expires in 1d. The token ends 30d after the join. …
…
$ raftreg invite --user eve --auditor | grep ^rr1- | raftreg join --dir eve -
…
$ raftreg invite --user kim --role lookups | grep ^rr1- | raftreg join --dir kim -
…
$ raftreg invite list
ID …
…
… bob (owner of web) … ends in …
… eve (auditor) … ends never…
… kim (role lookups) … ends never…
$ export RAFTREG_DIR=bob
$ raftreg kv put app/web/colour blue
$ raftreg kv get app/db/password   # exit code 3
…
…`--owner-of db`…
$ raftreg status
All is well.
…
Servers   1 of 1 alive
…
$ export RAFTREG_DIR=eve
$ raftreg kv get app/web/colour   # exit code 3
…
$ raftreg status
…
Servers   1 of 1 alive
…
$ RAFTREG_DIR=kim raftreg status
No problem found, but not all could be checked.
…
Hosts     1 of 1 alive
…
          the servers: needs operator:read
…
```
"""
LOOKUPS = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }'


async def test_each_person_has_the_invited_rights_and_gets_a_status(tmp_path):
    find("curl")
    async with terminal(tmp_path, Path(sys.executable).parent) as shell:
        (tmp_path / "home" / "lookups.hcl").write_text(LOOKUPS)
        for step in steps(PAGE):
            await shell.follow(step)
