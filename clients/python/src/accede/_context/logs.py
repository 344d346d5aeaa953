"""Warnings that a process logs only once."""

import logging

warned: dict[str, object] = {}


def warn_once(topic: str, text: str) -> None:
    # Of several threads, only one gets its own object back.
    if warned.setdefault(topic, own := object()) is own:
        logging.getLogger("accede").warning("%s", text)
