"""The package's errors. Their arguments stay in `args`, so that task queues can pickle them.

A pickle names this module, and must load in other releases too. So it stays outside `_context`.
"""

from contextlib import suppress


class AccedeError(Exception):
    """The base class of this package's errors."""


class InvalidXidError(AccedeError, ValueError):
    """A text is not an XID, or a request's transaction headers are invalid."""


class UsageError(AccedeError, RuntimeError):
    """A function was called where it has no meaning, or where it would break a transaction."""


class TooManyHooksError(AccedeError):
    """Too many hooks wait in this process. This one was refused, and its transaction rolls back."""


class BeginError(AccedeError):
    """No transaction was begun, and its code did not run."""


CannotBeginError = BeginError


class RolledBackError(AccedeError):
    """The code succeeded, but the transaction rolled back. None of its changes persist."""

    def __init__(
        self, xid: str, cause: str, reason: str, detail: str = "", retryable: bool = False
    ) -> None:
        super().__init__(xid, cause, reason, detail, retryable)
        self.xid = xid
        self.code = self.cause = cause
        """The coordinator's code, such as `TIMED_OUT`."""
        self.detail = detail
        """What the code leaves open, such as the reason that `roll_back_only` was given."""
        self.reason = reason
        """The code in words, with the detail."""
        self.retryable = retryable
        """The cause was a deadlock or a serialization failure, so a new transaction may succeed."""

    def __str__(self) -> str:
        return f"transaction {self.xid} was rolled back: {self.reason}"


class OutcomeUnknownError(AccedeError):
    """The transaction may have committed. Do not treat it as failed, and do not repeat its work."""

    def __init__(self, xid: str, reason: str) -> None:
        super().__init__(xid, reason)
        self.xid = xid
        self.reason = reason

    def __str__(self) -> str:
        return (
            f"the outcome of transaction {self.xid} is unknown: {self.reason}; "
            f"it may have committed, so run `accede tx why {self.xid}` before you repeat the work"
        )


class MessageError(AccedeError):
    """A message was neither published nor recorded, because of its content or its transaction."""


class VerificationError(AccedeError):
    """A request is not provably from the coordinator, or is not a message. Respond with 401."""


class ActionError(AccedeError):
    """An action or a saga was refused or could not be recorded. Its transaction rolls back."""


class RefusedError(AccedeError):
    """Raised by an action's handler that has done nothing, and that no retry can help.

    A saga step then fails without more attempts. A confirm or cancel gets stuck for an operator.
    """


class InProgressError(AccedeError):
    """Another transaction has the same idempotency key, and is not over. Retry later."""


class KeyReusedError(AccedeError):
    """The idempotency key was used for a different request. This one did not run."""


class LockTimeoutError(AccedeError):
    """A named lock was not acquired within the wait, and its code did not run."""


class LockLostError(AccedeError):
    """A named lock was lost while its code ran, so another holder may have run meanwhile."""


class PoolTimeoutError(AccedeError):
    """A transaction reached its deadline while it waited for its turn at a connection pool."""


def describe(error: BaseException) -> str:
    with suppress(Exception):
        if text := str(error):
            return text
    return type(error).__name__
