"""The checks that could refuse a program that is right, and so only warn by default."""

from __future__ import annotations

import logging
import os

_HINT = " (ACCEDE_CHECKS=warn allows this)"

_warned: dict[str, object] = {}


def are_on() -> bool:
    return os.environ.get("ACCEDE_CHECKS") == "all"


def with_hint(problem: str) -> str:
    """The message for what only the checks refuse."""
    return problem.removesuffix(_HINT) + _HINT


def refuses(check: str, problem: str) -> str | None:
    """The message with which a tripped check must refuse. Otherwise it warns, once per process."""
    if are_on():
        return with_hint(problem)
    warn_once(check, f"{problem} (ACCEDE_CHECKS=all refuses this)")
    return None


def warn_once(topic: str, text: str) -> None:
    # Of several threads, only one gets its own object back.
    if _warned.setdefault(topic, own := object()) is own:
        logging.getLogger("accede").warning("%s", text)
