"""Whether code without a context may have lost an XID.

It cannot have in a process that has never had one, so there it runs as in `local`.

A worker of `multiprocessing` runs its parent's work, and may be older than the parent's first XID.
So a parent that has workers also leaves a marker, an empty file, which they look for each time.
A subinterpreter, as in `InterpreterPoolExecutor`, counts as having had an XID from its start.
"""

import functools
import hashlib
import os
import sys
import tempfile
import threading
import weakref
from collections.abc import Callable
from concurrent import interpreters
from contextlib import suppress
from pathlib import Path
from typing import Any

from .logs import warn_once

_HAS_HAD_XID = object()

_reasons: set[object] = set()
"""`_HAS_HAD_XID`, and one object for each running request whose caller has lost its XID."""
# Reentrant, because the garbage collector may end a request.
_changing = threading.RLock()
_has_started_workers = _is_serving = False

# Not one that a server such as mod_wsgi has created, which is nobody's worker.
if interpreters.get_current().whence == "_interpreters module":
    _reasons.add(_HAS_HAD_XID)


def may_have_lost_xid() -> bool:
    if _reasons:
        return True
    return any(marker is None or marker.exists() for marker in _markers_of_ancestors())


def note_xid() -> None:
    """Call this before any code runs under an XID."""
    with _changing:
        if _HAS_HAD_XID not in _reasons:
            _reasons.add(_HAS_HAD_XID)
            _tell_workers()


def note_lost_request(request: object) -> Callable[..., object]:
    """Call the result at the request's end. That also happens if a server drops the request."""

    def end() -> None:
        with _changing:
            _reasons.discard(reason)
            _tell_workers()

    with _changing:
        _reasons.add(reason := object())
        _tell_workers()
    return weakref.finalize(request, end)


def note_worker(worker: Any) -> None:
    """Call this before a `multiprocessing.Process` starts. Its attributes reach the new process."""
    global _has_started_workers
    worker._accede_markers = [*_markers_of_ancestors(), _marker(os.getpid())]
    with _changing:
        _has_started_workers = True
        _tell_workers()


def note_serving() -> None:
    """Startup is over, so this process can expect to take part in a global transaction."""
    global _is_serving
    _is_serving = True


def is_serving() -> bool:
    return _is_serving


def warn_of_write() -> None:
    warn_once(
        "unmarked write",
        f"a write in the thread {threading.current_thread().name!r} has no XID and no mark, so it "
        "will be refused once this process has taken part in a global transaction; run that code "
        "in accede.job or accede.local, or give it its caller's context with accede.carry",
    )


def _markers_of_ancestors() -> list[Path | None]:
    # Billiard is Celery's fork of `multiprocessing`. Another thread may be importing either.
    standard, billiard = map(sys.modules.get, ["multiprocessing.process", "billiard.process"])
    workers = (getattr(it, "_current_process", None) for it in (standard, billiard))
    markers = [marker for it in workers for marker in getattr(it, "_accede_markers", ())]
    if not markers and (parent := getattr(standard, "_parent_process", None)):
        # The parent had not imported this package when the worker started.
        return [_marker(parent.pid)]
    return markers


def _tell_workers() -> None:
    processes = sys.modules.get("multiprocessing.process")
    has_workers = _has_started_workers or getattr(processes, "_children", None)
    if not (has_workers and (marker := _own_marker(os.getpid()))):
        return
    try:
        marker.touch() if _reasons else marker.unlink(missing_ok=True)
    except OSError as error:
        warn_once("marker", f"the workers of this process cannot learn of its XIDs: {error}")


@functools.cache
def _own_marker(pid: int) -> Path | None:
    from multiprocessing.util import Finalize

    if marker := _marker(pid):
        # Unlike `atexit`, this also runs in a worker, and after its own workers have ended.
        Finalize(None, marker.unlink, kwargs={"missing_ok": True}, exitpriority=-1)
    return marker


@functools.cache
def _marker(pid: int) -> Path | None:
    """None if no directory is writable. Only a process and its workers share this key."""
    key = sys.modules["multiprocessing"].current_process().authkey
    name = f"accede-{hashlib.sha256(b'%d %b' % (pid, key)).hexdigest()[:32]}"
    # Containers have this one even if their file system is read-only.
    if os.access("/dev/shm", os.W_OK):
        return Path("/dev/shm", name)
    with suppress(OSError):
        return Path(tempfile.gettempdir(), name)
    return None


def _after_fork() -> None:
    """The new process has neither its parent's threads and requests, nor its workers."""
    global _changing, _has_started_workers
    _changing, _has_started_workers = threading.RLock(), False
    _reasons.intersection_update([_HAS_HAD_XID])


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
