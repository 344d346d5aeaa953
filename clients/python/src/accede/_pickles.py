"""Loads the pickles of earlier releases, which name the module that a class had then.

A task queue may still hold them after an upgrade. `Outcome` is in `_coordinator/__init__.py`, and
the public errors have never moved.
"""

import sys

from ._actions import saga, verifier
from ._calls import response


def register_former_modules() -> None:
    for name, module in {"_response": response, "_saga": saga, "_verifier": verifier}.items():
        sys.modules[f"{__package__}.{name}"] = module
