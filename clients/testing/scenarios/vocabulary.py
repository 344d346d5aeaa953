"""The words in which scenarios are written."""

import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from world import Step, World

SCENARIOS: dict[str, Callable[[World], None]] = {}
A, B, FAIL = ["write", "a"], ["write", "b"], ["fail"]
REQUESTED = "RolledBackError:REQUESTED"
threads = ThreadPoolExecutor()


def scenario(play: Callable[[World], None]) -> None:
    SCENARIOS[f"{play.__module__}: {play.__name__}".replace("_", " ")] = play


def unique() -> str:
    return str(uuid.uuid4())


def same(found: object, expected: object) -> None:
    assert found == expected, f"expected {expected!r}, found {found!r}"


def block(name: str, *steps: Step) -> Step:
    return [name, list(steps)]


transaction, local, catch = (partial(block, name) for name in ("transaction", "local", "catch"))
atomic, retry, lose = (partial(block, name) for name in ("atomic", "retry", "lose"))


def call(url: str, *steps: Step) -> Step:
    return ["call", url, list(steps)]


def keyed(key: str, *steps: Step, request: object = "tea", result: str = "first") -> Step:
    return ["keyed", key, request, result, list(steps)]


def book(
    label: str, after: list[str] | None = None, attempts: int = 3, forward: bool = False
) -> dict[str, object]:
    return {"label": label, "after": after, "attempts": attempts, "forward": forward}


def saga(*steps: dict[str, object]) -> Step:
    return ["saga", list(steps)]


def conflict_once(world: World) -> Step:
    """A statement that meets a serialization failure the first time only."""
    world.servers.sql(
        "UPDATE attempt SET count = 0" if world.is_mysql else "SELECT setval('attempt', 1, false)"
    )
    return ["sql", "SELECT conflict_once()"]
