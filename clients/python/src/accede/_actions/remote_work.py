"""What actions and sagas share: their limits, and their part in the caller's transaction."""

import re
from collections.abc import Callable
from urllib.parse import urlsplit

from .._context.enclosing import is_any_open_from_before
from .._context.scope import Scope, current_scope
from .._context.work import Work
from .._coordinator.json import NotJsonError, encode
from .._errors import ActionError, UsageError, describe

_MAX_BYTES = {"input": 65_536, "result": 16_384}
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}")

enclosing_write_checks: set[Callable[[int], bool]] = set()
"""Added by frameworks that know which local transactions are the caller's."""


class RemoteWork(Work):
    """An action or a saga in the current transaction, which is pending work until it ends."""

    def __init__(self, title: str) -> None:
        super().__init__()
        self.title, self.scope, self.is_running = title, current_scope(), True
        # First, so that a scope that is finishing either sees this or refuses it.
        self.join(self.scope)
        if self.scope.xid is None or self.scope.is_finished:
            self.end(committed=True)
            raise UsageError(
                f"{title} was called outside a global transaction, or after this code's part in it "
                "had ended; call it inside accede.transaction or a request that has an XID, and "
                "not in accede.local or in another action's handler, which runs outside it"
            )
        self.xid = self.scope.xid
        self.forbid_retry(self.scope, title)
        self.scope.note_write()

    def problem(self, scope: Scope) -> str | None:
        if self.has_ended:
            return None
        return f"{self.title} had not ended at the end; await it, or wait for its thread"

    def fail(self, error: BaseException) -> None:
        # A scope that ended while this was pending has rolled back already.
        if not self.scope.is_finished:
            self.scope.roll_back_only(f"{self.title} failed: {describe(error)}")
        self.end(committed=True)


def refuse_enclosing_writes(title: str, began: int) -> None:
    """Refuses remote work inside a local transaction that is older than its global one."""
    if any(check(began) for check in enclosing_write_checks):
        raise UsageError(
            f"{title} did not run, because an atomic() that began before its global transaction "
            "has written, and could still roll back afterwards; move the write inside "
            "accede.transaction, or commit it first in accede.local (under ATOMIC_REQUESTS, both "
            "need a view with non_atomic_requests)"
        )
    if is_any_open_from_before(began):
        raise UsageError(
            f"{title} was called inside a local transaction that began before its global one, and "
            "could fail after that has committed; end the local transaction first, or begin it "
            "inside accede.transaction (under ATOMIC_REQUESTS, use non_atomic_requests)"
        )


def encoded(what: str, name: str, value: object) -> bytes:
    """Returns the JSON of an action's `input` or `result`."""
    try:
        return encode(value, _MAX_BYTES[what])
    except NotJsonError as error:
        raise ActionError(f"the {what} of action {name!r} {error}") from None


def check_name(name: object) -> None:
    if not isinstance(name, str) or not _NAME.fullmatch(name) or ".." in name:
        raise ValueError(
            f"{name!r} is not an action's name; use up to 100 letters, digits, dots, hyphens and "
            'underscores, as in "card.charge"'
        )


def base_url(url: object) -> str:
    if isinstance(url, str) and re.fullmatch(r"https?://[!-~]+", url):
        parts = urlsplit(url)
        if parts.hostname and "@" not in parts.netloc and not re.search("[?#]", url):
            return url.rstrip("/")
    # Without the URL, which may have a password.
    raise ValueError(
        "the actions' URL must be where the coordinator reaches their handler, without credentials "
        "or a query, such as https://orders.internal/accede"
    )
