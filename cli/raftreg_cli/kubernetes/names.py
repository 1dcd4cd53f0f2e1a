"""Names by which other commands find a registrar in the registry."""

from typing import Final

#: The name of the cluster follows in the name of a registrar's node.
NODE_PREFIX: Final = "k8s-"
#: The name of the node follows in the key of its lock.
LOCKS: Final = "raftreg/kubernetes/lock/"
