"""Decides which scenarios Rust plays, with whom and over which protocol."""

import inspect
import sys
from collections.abc import Callable
from functools import partial

from table import SELF
from vocabulary import SCENARIOS
from world import World

from rust.outcomes import INSTEAD
from rust.skipped import SKIPPED
from rust.stage import PACKAGE, RUST, RustWorld
from rust.violations import VIOLATIONS

Scenarios = dict[str, Callable[[World], None]]

# It leaves only two members, so it is played once, and last.
_FAILOVER = "table: a transaction and a hook outlast the leader"


def alone(world: RustWorld) -> Scenarios:
    print(f"{len(SKIPPED)} of {len(SCENARIOS)} shared scenarios are skipped; see rust/skipped.py")
    shared = _shared()
    violations: Scenarios = {
        name: partial(_play_violation, world, violation) for name, violation in VIOLATIONS.items()
    }
    return {
        **_cast(world, violations, RUST, RUST),
        **_cast(world, _with_calls(shared), RUST, RUST, ", over gRPC", over_grpc=True),
        **_cast(world, shared, RUST, RUST),
    }


def with_package(world: RustWorld, has_grpc: bool) -> Scenarios:
    calls, scenarios = _with_calls(_shared()), Scenarios()
    for over_grpc in (False, True) if has_grpc else (False,):
        for caller, callee, role in ((RUST, PACKAGE, "caller"), (PACKAGE, RUST, "callee")):
            suffix = f", with Rust as the {role} over {'gRPC' if over_grpc else 'HTTP'}"
            scenarios.update(_cast(world, calls, caller, callee, suffix, over_grpc))
    return scenarios


def _play_violation(world: RustWorld, violation: Callable[[RustWorld], None], _: World) -> None:
    violation(world)


def _shared() -> Scenarios:
    if unknown := {*SKIPPED, *INSTEAD} - SCENARIOS.keys():
        sys.exit(f"rust/skipped.py or rust/outcomes.py names no scenario with {sorted(unknown)}")
    if both := SKIPPED.keys() & INSTEAD.keys():
        sys.exit(f"rust/outcomes.py replaces {sorted(both)}, which rust/skipped.py skips")
    return {
        name: INSTEAD.get(name, scenario)
        for name, scenario in SCENARIOS.items()
        if name not in SKIPPED
    }


def _with_calls(scenarios: Scenarios) -> Scenarios:
    """Selects by their text those in which one service calls another, so that none is forgotten."""

    def has_call(scenario: Callable[[World], None]) -> bool:
        if isinstance(scenario, partial):
            return repr(SELF) in repr(scenario.args)
        return "own_url" in inspect.getsource(scenario)

    return {name: it for name, it in scenarios.items() if name != _FAILOVER and has_call(it)}


def _cast(
    world: RustWorld,
    scenarios: Scenarios,
    caller: str,
    callee: str,
    suffix: str = "",
    over_grpc: bool = False,
) -> Scenarios:
    def play(scenario: Callable[[World], None], _: World) -> None:
        world.cast(caller, callee, over_grpc)
        scenario(world)
        # Such a scenario would pass without testing anything.
        assert not world.network.interferences, "no relay sees Rust's calls; skip or replace this"

    return {name + suffix: partial(play, scenario) for name, scenario in scenarios.items()}
