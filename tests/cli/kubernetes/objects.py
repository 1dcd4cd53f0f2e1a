"""Objects of Kubernetes for tests, decoded from their JSON."""

import msgspec

from raftreg_cli.kubernetes.objects import Cluster, Node, Service, Slice

CONSUL = "consul.hashicorp.com/service-"
SYNC = {f"{CONSUL}sync": "true"}
PORTS = [
    {"name": "http", "port": 80, "nodePort": 30080},
    {"name": "admin", "port": 81, "nodePort": 30081},
]


def service(annotations, name="web", namespace="shop", created="2026", ingress=(), **spec):
    metadata = {"name": name, "namespace": namespace, "uid": "uid", "creationTimestamp": created}
    body = {
        "metadata": {**metadata, "annotations": dict(annotations)},
        "spec": {"ports": PORTS, **spec},
        "status": {"loadBalancer": {"ingress": ingress}},
    }
    return msgspec.convert(body, Service)


def pod(address, node="", **conditions):
    return {"addresses": [address], "conditions": conditions, "nodeName": node}


def slice_(*pods, name="a", of="web", namespace="shop", ports=None):
    ports = {"http": 8080, "admin": 8081} if ports is None else ports
    labels = {"kubernetes.io/service-name": of}
    body = {
        "metadata": {"name": name, "namespace": namespace, "labels": labels},
        "addressType": "IPv6" if ":" in pods[0]["addresses"][0] else "IPv4",
        "ports": [{"name": key, "port": number} for key, number in ports.items()] or None,
        "endpoints": pods,
    }
    return msgspec.convert(body, Slice)


def node(name, **addresses):
    rows = [{"type": kind, "address": address} for kind, address in addresses.items()]
    return msgspec.convert({"metadata": {"name": name}, "status": {"addresses": rows}}, Node)


def cluster(*objects):
    kinds = (Service, Slice, Node)
    return Cluster(*({each.key: each for each in objects if type(each) is k} for k in kinds))
