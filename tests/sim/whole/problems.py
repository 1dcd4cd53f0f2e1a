"""Checks the list of problems in both directions."""

import json
from collections.abc import Callable

from tests.sim.scheduler import Violation
from tests.sim.whole.scene import Scene

LISTED_S, EMPTY_S = 30.0, 40.0


def demand_listed(scene: Scene, began: float) -> None:
    """Demand that each host whose requests fail is named `LISTED_S` after the fault `began`."""

    def lacking(found: list[dict]) -> list[str]:
        named = {each["Subject"].split()[-1] for each in found}
        if any(each["Code"] == "host_silent" and each["Subject"] == "cluster" for each in found):
            named |= set(scene.world.agents)
        catalog = scene.world.leader().registry.state.catalog
        # The servers forget a dead agent, here within seconds.
        gone = {name for name in scene.world.agents if name not in catalog.nodes}
        return [name for name in sorted(scene.impaired - named - gone) if _fails(scene, name)]

    _until_none(scene, lacking, began + LISTED_S + scene.slack_s, "lacks")


def demand_empty(scene: Scene) -> None:
    """Demand that all problems end, except those of the checks that clients keep failing."""

    def left(found: list[dict]) -> list[str]:
        jumped = any(host.wall_jump_s for host in scene.hosts)
        true = {
            "check_critical",
            "check_warning",
            "heartbeats_late",
            *(["clock_off"] if jumped else []),
        }
        return [each["Fact"] for each in found if each["Code"] not in true]

    _until_none(scene, left, scene.now + EMPTY_S, "still has")


def _fails(scene: Scene, name: str) -> bool:
    return scene.request("PUT", f"kv/{name}", at=scene.world.named(name)).status != 200


def _until_none(
    scene: Scene, wrong: Callable[[list[dict]], list[str]], until: float, verb: str
) -> None:
    while True:
        is_late, response = scene.now >= until, scene.request("GET", "problems")
        is_known = response.status == 200 and scene.world.leader() is not None
        found = wrong(json.loads(response.body)["Problems"]) if is_known else [response]
        if not found:
            return
        if is_late:
            raise Violation(f"the list of problems {verb} {found}")
        scene.world.run(1)
