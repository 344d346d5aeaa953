"""The words in which scenarios are written."""

from __future__ import annotations

from functools import partial

from world import Step


def same(found: object, expected: object) -> None:
    assert found == expected, f"expected {expected!r}, found {found!r}"


def block(name: str, *steps: Step) -> Step:
    return [name, list(steps)]


transaction, local, catch = (partial(block, name) for name in ("transaction", "local", "catch"))
retry, lose = partial(block, "retry"), partial(block, "lose")


def call(url: str, *steps: Step) -> Step:
    return ["call", url, list(steps)]
