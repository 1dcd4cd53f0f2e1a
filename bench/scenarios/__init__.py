"""Scenarios by their names for `--only`, in the order of execution."""

from __future__ import annotations

from bench.measurement import Scenario
from bench.scenarios import (
    commands,
    costs,
    discovery,
    disk,
    failures,
    fleet,
    generator,
    holds,
    idle,
    mesh_change,
    mesh_cost,
    mesh_proxy,
    rates,
    registrars,
    rollouts,
    starts,
    ui,
)

SCENARIOS: dict[str, Scenario] = {
    "generator": generator.run,
    "disk": disk.run,
    "idle": idle.run,
    "puts": rates.puts,
    "gets": rates.gets,
    "health": discovery.health,
    "dns": discovery.names,
    "watchers": discovery.watchers,
    "registrations": rates.registrations,
    "heartbeats": rates.heartbeats,
    "cpu": costs.processor,
    "tokens": costs.tokens,
    "memory": costs.memory,
    "alarms": failures.false_alarms,
    "host": failures.host_killed,
    "leader": failures.leader_lost,
    "starts": starts.run,
    "commands": commands.run,
    "holds": holds.run,
    "fleet": fleet.run,
    "ui": ui.run,
    "kubernetes": registrars.kubernetes,
    "containers": registrars.containers,
    "mesh-proxy": mesh_proxy.run,
    "mesh-change": mesh_change.run,
    "mesh-cost": mesh_cost.run,
    "rollouts": rollouts.run,
}
