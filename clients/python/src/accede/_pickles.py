"""Keeps pickles compatible with earlier releases, in which these classes were in other modules.

A pickle names its class's module. During an upgrade, task queues and caches pass pickles between
releases in both directions. The public errors have never moved.
"""

import sys

from ._actions.fence import Fence
from ._actions.handlers import Call
from ._actions.saga import Step
from ._actions.verifier import Message, Verifier
from ._calls.response import ResponseAbortedError
from ._coordinator.client import Coordinator, Outcome
from ._coordinator.credentials import Credentials
from ._coordinator.member import Member

_FORMER_MODULES: dict[type, str] = {
    Call: "_action_handlers",
    Coordinator: "_coordinator",
    Credentials: "_credentials",
    Fence: "_fence",
    Member: "_member",
    Message: "_verifier",
    Outcome: "_coordinator",
    ResponseAbortedError: "_response",
    Step: "_saga",
    Verifier: "_verifier",
}


def register_former_modules() -> None:
    for moved, name in _FORMER_MODULES.items():
        former = f"accede.{name}"
        sys.modules.setdefault(former, sys.modules[moved.__module__])
        moved.__module__ = former
