"""Head of a request to an outside service. Pure."""

from msgspec.structs import replace

from raftreg.dataplane.http.fields import encoded
from raftreg.dataplane.http.outgoing import request_head
from raftreg.dataplane.http.request import RequestLine
from raftreg.dataplane.http.request_fields import RequestFields, with_host
from raftreg.mesh.outside import stays_inside
from raftreg.mesh.steps import Send


def outside_head(line: RequestLine, fields: RequestFields, send: Send) -> bytes:
    """Encode a head with the outside name as `Host`, and without the headers of the mesh."""
    outside = send.target.outside
    assert outside is not None
    if not outside.keeps_host:
        fields = with_host(fields, outside.host(send.instance.address, send.instance.port))
    kept = tuple(field for field in fields.fields if not stays_inside(field.name))
    hop_lines = fields.control.hop_lines.partition(b"\r\n")[2]  # the first line counts proxies
    control = replace(fields.control, hop_lines=hop_lines)
    fields = replace(fields, control=control, fields=kept, encoded=encoded(kept) + hop_lines)
    return request_head(line, fields, b"", b"", send.routed)
