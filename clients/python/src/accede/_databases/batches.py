"""Keeps `retry` from repeating a call that has failed after a part of it had committed."""

from collections.abc import Iterator
from contextlib import contextmanager

from .._context.scope import attempts, current_scope
from .connection import link_of

_PARTIAL = (
    "accede.retry cannot repeat a batch whose first statements have committed, and would take "
    "effect twice; put the batch in a local transaction"
)


@contextmanager
def batch(driver: object) -> Iterator[None]:
    """Surrounds a call that may send several statements on a connection, hooked or not."""
    link = link_of(driver)
    before = link.commits if link else 0
    try:
        yield
    except Exception:
        if link and link.commits != before:
            note_partial_batch()
        raise


def note_partial_batch() -> None:
    scope = current_scope()
    for attempt in attempts.get():
        # The rollback of a global transaction that began inside the attempt undoes the batch.
        if scope.hooks is None or scope.began < attempt.began:
            attempt.unrepeatable = _PARTIAL
