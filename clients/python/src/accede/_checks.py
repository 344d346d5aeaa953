"""The checks that could refuse a program that is right, and so only warn by default."""

from __future__ import annotations

import logging
import os

_warned: dict[str, object] = {}


def are_on() -> bool:
    return os.environ.get("ACCEDE_CHECKS") == "all"


def refuses(check: str, problem: str) -> bool:
    """Whether a check that has tripped must refuse. Otherwise it warns, once per process."""
    if are_on():
        return True
    warn_once(check, f"{problem} (ACCEDE_CHECKS=all refuses this)")
    return False


def warn_once(topic: str, text: str) -> None:
    # Of several threads, only one gets its own object back.
    if _warned.setdefault(topic, own := object()) is own:
        logging.getLogger("accede").warning("%s", text)
