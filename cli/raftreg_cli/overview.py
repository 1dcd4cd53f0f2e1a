"""The commands by task, as `raftreg --help`, the reference and the man page list them.

The summaries are written here, so that `raftreg --help` imports no command.
"""

from typing import Final

import click

#: Titles of groups, with the summary of each command. The first two groups fit on one screen.
GROUPS: Final = {
    "Everyday commands": {
        "status": "Show the state of the cluster, the problems first",
        "lookup": "Print the addresses of a service's healthy instances",
        "why": "Explain why instances of a service are not in discovery",
        "services": "List, register and remove services",
        "health": "List health checks, the worst first",
        "kv": "Read and write keys",
        "history": "Show what changed, when and by whom",
        "members": "List servers and agents",
        "run": "Run a program, registered as a service while it runs",
        "maint": "Start or end maintenance of this host or an instance",
    },
    "Get started": {
        "dev": "Run one in-memory server, for development",
        "demo": "Run a cluster with sample services on this machine",
        "init": "Make this host the first server of a real cluster",
        "invite": "Print an invitation for a host or a person",
        "join": "Join a cluster with an invitation",
    },
    "React to changes and hold locks": {
        "watch": "Run a program after each change of the registry's data",
        "template": "Render files from the registry's data, and keep them current",
        "lock": "Run a program while holding a lock",
        "session": "Manage the sessions that hold locks",
    },
    "Connect services through the mesh": {
        "proxy": "Run the sidecar proxy of a service",
        "envoy": "Run Envoy as the sidecar proxy of a service",
        "edge": "Put services online, behind a front proxy",
        "external": "Call databases and APIs without an agent",
        "mesh": "Inspect and control traffic between services",
        "intention": "Allow or deny calls between services",
        "config": "Manage configuration entries, such as routes and splits",
        "rollout": "Run a canary rollout with automatic rollback",
        "chaos": "Inject a short fault into an instance and measure its effect",
    },
    "Operate hosts and servers": {
        "doctor": "Check this host for insecure settings and common mistakes",
        "reload": "Reload this host's settings, definitions and certificates",
        "nodes": "List the hosts of the catalog",
        "rtt": "Estimate the round-trip time between two hosts",
        "leave": "Remove this host from its cluster",
        "forget": "Remove a dead host and its services",
        "snapshot": "Back up and restore the whole registry",
        "operator": "Manage the servers, and recover a lost quorum",
        "datacenter": "Join this cluster with other datacenters",
        "server": "Run a server of the cluster",
        "agent": "Run the agent of this host",
    },
    "Control access": {
        "grant": "Let a user of this host act as a service",
        "context": "List and select the clusters that this user has joined",
        "token": "Print or rotate the token that this user's commands send",
        "login": "Exchange the JWT of a job, pod or CI run for a token",
        "logout": "Delete the token of a login",
        "acl": "Manage tokens, policies, roles and auth methods",
        "tls": "Make certificates for HTTPS, and rotate the CAs",
    },
    "Work with other systems": {
        "containers": "Register the containers of Docker or Podman",
        "kubernetes": "Run the registry in Kubernetes, and exchange services with it",
        "bridge": "Migrate from Consul host by host",
    },
    "Other commands": {
        "completion": "Print a script that completes commands in a shell",
        "version": "Print the versions of raftreg, Python and PySyncObj",
    },
}


def write_groups(formatter: click.HelpFormatter) -> None:
    """Write a section for each group, with the summaries of all sections in one column."""
    width = max(len(name) for group in GROUPS.values() for name in group)
    for title, group in GROUPS.items():
        with formatter.section(title):
            formatter.write_dl([(name.ljust(width), summary) for name, summary in group.items()])
