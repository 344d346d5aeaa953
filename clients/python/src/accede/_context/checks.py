"""The safety level, and the checks, which could refuse a right program and only warn without it."""

from __future__ import annotations

import logging
import os

from .._errors import UsageError

_HINT = " (ACCEDE_CHECKS=warn allows this)"

_warned: dict[str, object] = {}


def has_level() -> bool:
    level = os.environ.get("ACCEDE_SAFETY", "")
    if level not in ("", "0", "1"):
        raise UsageError(
            f'"{level}" is not a level that this version knows; set ACCEDE_SAFETY to 1, or upgrade '
            "Accede"
        )
    return level == "1"


def or_level(option: bool | None) -> bool:
    """Resolves an option that the level turns on by default."""
    return has_level() if option is None else option


def are_on() -> bool:
    return has_level() or os.environ.get("ACCEDE_CHECKS") == "all"


def with_hint(problem: str) -> str:
    """The message for what only the checks refuse."""
    return problem if has_level() else problem.removesuffix(_HINT) + _HINT


def refuses(check: str, problem: str) -> str | None:
    """The message with which a tripped check must refuse. Otherwise it warns, once per process."""
    if are_on():
        return with_hint(problem)
    warn_once(check, f"{problem} (ACCEDE_SAFETY=1 refuses this, as does ACCEDE_CHECKS=all)")
    return None


def warn_once(topic: str, text: str) -> None:
    # Of several threads, only one gets its own object back.
    if _warned.setdefault(topic, own := object()) is own:
        logging.getLogger("accede").warning("%s", text)


# An unknown level stops the process at the import.
has_level()
