"""Choice of an instance of one upstream: health, locality and load balancing policy together."""

from collections.abc import Callable, Collection, Sequence

from raftreg.core.config.entries.mesh_settings import Share, SlowStart
from raftreg.core.config.entries.settings import Settings
from raftreg.mesh.balance.base import Balancer
from raftreg.mesh.balance.hashing import hash_call
from raftreg.mesh.balance.least_request import LeastRequestSettings
from raftreg.mesh.balance.locality import Level, Locality, Spread, spread
from raftreg.mesh.balance.policy import Policy, hash_policies, make_balancer
from raftreg.mesh.types import Call, Instance, Outcome, Randomness

#: Further choices by the policy before any instance that was not tried is taken.
_AGAIN_MAX = 3


class PoolSettings(Settings, frozen=True, kw_only=True):
    """Settings for the choice of an instance.

    Attributes:
        policy: Load balancing policy within a level.
        slow_start: Increase of the weight of a new instance; None: full weight at once.
        locality: Order of zones.
        panic_threshold: Share of healthy instances below which ejected ones are used, too; 0:
            never. If you write a value, instances with failing checks are then used as well.
    """

    policy: Policy = LeastRequestSettings()
    slow_start: SlowStart | None = None
    locality: Locality = Locality()
    panic_threshold: Share = 0.5


class Pool:
    """Instances of one upstream in levels by zone, with a balancer for each level.

    Args:
        settings: Settings for the choice.
        rng: Source of random numbers.

    Attributes:
        spread: Distribution of the calls over the levels.
    """

    def __init__(self, settings: PoolSettings, rng: Randomness) -> None:
        self._settings = settings
        self._rng = rng
        self._hash_policies = hash_policies(settings.policy)
        zones = settings.locality.zones
        self._level_of = {zone: level for level, zone in enumerate(zones)}
        self._rest = len(zones)
        self._balancers: list[Balancer] = [
            make_balancer(settings.policy, rng, slow_start=settings.slow_start)
            for _ in range(len(zones) + 1)
        ]
        self._usable: list[Instance] = []
        self._bounds: list[tuple[float, Balancer]] = []
        self.spread = Spread((), ())

    def update(
        self, instances: Sequence[Instance], now_s: float, unfit: Collection[str] = ()
    ) -> None:
        """Replace the instances.

        Args:
            instances: All instances. Those with weight 0 get no calls.
            now_s: Monotonic time in seconds.
            unfit: Keys of the instances that are critical or ejected. They are used in panic only.
        """
        members: list[list[Instance]] = [[] for _ in self._balancers]
        out = [0] * len(members)
        for each in instances:
            if each.weight > 0:
                members[self._level(each)].append(each)
            else:
                out[self._level(each)] += 1
        fit = [[each for each in level if each.key not in unfit] for level in members]
        self.spread = spread(
            list(map(Level, map(len, fit), map(len, members), out, strict=True)),
            overprovisioning=self._settings.locality.overprovisioning,
            panic_threshold=self._settings.panic_threshold,
        )
        self._fill([
            level if panic else good
            for level, good, panic in zip(members, fit, self.spread.panic, strict=True)
        ], now_s)  # fmt: skip

    def _fill(self, levels: Sequence[Sequence[Instance]], now_s: float) -> None:
        """Give each level its instances, and store the upper end of its share of the calls."""
        self._usable, self._bounds = [], []
        reached = 0.0
        for balancer, level, load in zip(self._balancers, levels, self.spread.loads, strict=True):
            balancer.update(level, now_s)
            if load > 0.0 and level:
                reached += load
                self._usable.extend(level)
                self._bounds.append((reached, balancer))

    def choose(self, call: Call, now_s: float, avoid: Collection[str] = ()) -> Instance | None:
        """Choose an instance. Return None if there is none.

        Args:
            call: The call.
            now_s: Monotonic time in seconds.
            avoid: Keys of the instances that were tried for this call. They are chosen only if
                there is no other instance on any level.
        """
        bounds = self._bounds
        alone = len(bounds) == 1
        chosen = bounds[0][1].choose(call, now_s) if alone else self._choose(call, now_s)
        if not avoid or chosen is None or chosen.key not in avoid:
            return chosen
        for _ in range(_AGAIN_MAX):
            again = self._choose(call, now_s)
            if again is not None and again.key not in avoid:
                return again
        return self._untried(avoid) or chosen

    def _choose(self, call: Call, now_s: float) -> Instance | None:
        """Choose a level by its share of the calls, and an instance of it by the policy."""
        bounds = self._bounds
        if not bounds:
            return None
        if len(bounds) > 1:
            at = self._position(call)
            for reached, balancer in bounds:
                if at < reached:
                    return balancer.choose(call, now_s)
        return bounds[-1][1].choose(call, now_s)

    def _position(self, call: Call) -> float:
        """Return the position of a call among the shares of the levels, from 0 to 1.

        It is random, or the same for calls with the same hash.
        """
        hashed = hash_call(call, self._hash_policies) if self._hash_policies else None
        if hashed is None:
            return self._rng.random()
        # The low half: the high bits decide the position on a hash ring.
        return (hashed & 0xFFFF_FFFF) / 2.0**32

    def _untried(self, avoid: Collection[str]) -> Instance | None:
        """Return an instance that is not in `avoid`, from a random position on; None if all are."""
        usable = self._usable
        start = int(self._rng.random() * len(usable))
        for step in range(min(len(avoid) + 1, len(usable))):
            instance = usable[(start + step) % len(usable)]
            if instance.key not in avoid:
                return instance
        return None

    def within(self, keys: Collection[str]) -> bool:
        """Return whether `keys` contains all instances that get calls."""
        return all(each.key in keys for each in self._usable)

    def all_are(self, test: Callable[[str], bool]) -> bool:
        """Return whether the keys of all instances that get calls pass a test."""
        return all(test(each.key) for each in self._usable)

    def began(self, instance: Instance, now_s: float) -> None:
        """Note that a call to an instance began."""
        self._balancers[self._level(instance)].began(instance, now_s)

    def ended(self, instance: Instance, outcome: Outcome, now_s: float) -> None:
        """Note that a call ended. Called once for each `began`, with the same instance."""
        self._balancers[self._level(instance)].ended(instance, outcome, now_s)

    def _level(self, instance: Instance) -> int:
        """Return the level of an instance by its zone."""
        return self._level_of.get(instance.zone, self._rest) if self._rest else 0
