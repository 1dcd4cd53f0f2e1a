"""Stream of catalog and configuration, from which agents keep their views (ADR 7).

GET /v1/internal/view?acl=R&index=N&epoch=E returns frames (big-endian u32 length, msgpack map):

* `{"kind": "reset", "index": i, "epoch": e, "config": true, "acl": true}`, then the whole content
  as `deltas`, `config` and `acl` frames; or `{"kind": "resume", "index": i, "epoch": e}` if the
  client has the content up to N already. Both have `"gateways": true`. Agents of 0.5 do not
  resume a content without these flags;
* `{"kind": "deltas", "index": i, "deltas": [...]}` for each log entry that changed the catalog;
* `{"kind": "config", "index": i, "entries": [...]}` for each log entry that changed configuration
  entries for proxies;
* `{"kind": "acl", "index": i, "entries": [...]}`, the same for rows of access control
  (`raftreg.core.access.feed`);
* `{"kind": "beat", "index": i, "leader": bool, "last_contact_ms": n or null}` whenever the client
  has all changes, at least every second. It has `servers` too if their list has changed;
* `{"kind": "wait", "index": i}` instead, while the client waits for its turn.

One log entry may have several frames, which a client applies together. `last_contact_ms` is the age
of the server's state.

An epoch is the id of the history that indexes belong to, so a client can resume the stream at
another server. R is the number of the client's rows of access control (`ViewFeed.resumes_at`). The
stream is compressed for a client that accepts gzip.

| module | job |
|---|---|
| `feed` | encodes recent changes, and keeps them |
| `content` | encodes the whole content |
| `pieces` | compresses frames once for all streams |
| `batch` | the changes up to an index, with a beat |
| `stream` | one client: its position, rights and transport |
| `writer` | goes round all streams, and sends batches |
| `catch_up` | serves the streams that need more than a batch |
| `budget` | limits the work of all these |
"""

from raftreg.server.view.feed import ViewFeed

__all__ = ["ViewFeed"]
