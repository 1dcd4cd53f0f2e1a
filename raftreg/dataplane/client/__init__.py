"""Client library that calls services of the mesh without a sidecar; see `MeshClient`."""

from raftreg.dataplane.client.api import MeshClient, Options
from raftreg.dataplane.client.body import Body
from raftreg.dataplane.client.response import Response
from raftreg.errors import BadAnswer, BadStatus, MeshRefused, NoConfiguration, NotInMesh, Unanswered
from raftreg.mesh.types import Reason

__all__ = [
    "BadAnswer",
    "BadStatus",
    "Body",
    "MeshClient",
    "MeshRefused",
    "NoConfiguration",
    "NotInMesh",
    "Options",
    "Reason",
    "Response",
    "Unanswered",
]
