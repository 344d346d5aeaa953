"""Keeps a new thread from inheriting this package's context, on every build of Python.

With `-X thread_inherit_context`, the default of free-threaded builds, a thread starts with a copy
of its starter's context. A pool starts a thread in whichever call needs one first, so that caller's
transaction or `local` would apply to the work of all later callers.
"""

import functools
import sys
import threading
from contextvars import Context, copy_context

_OWN_PREFIX = "accede"
"""The names of all the package's context variables begin with this."""


def isolate_new_threads() -> None:
    """A thread that is given a `context` keeps all of it."""
    if not sys.flags.thread_inherit_context:
        return
    plain_start = threading.Thread.start

    @functools.wraps(plain_start)
    def start(thread: threading.Thread) -> None:
        foreign = Context()
        for variable, value in copy_context().items():
            if not variable.name.startswith(_OWN_PREFIX):
                foreign.run(variable.set, value)
        foreign.run(plain_start, thread)

    threading.Thread.start = start  # type: ignore[assignment]
