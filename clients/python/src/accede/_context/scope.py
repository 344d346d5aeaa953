"""The transaction of the running task or thread."""

import functools
import itertools
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Protocol, cast

from .._errors import UsageError
from .deferred import refuse_deferred
from .unmarked import may_have_lost_xid, note_xid

if TYPE_CHECKING:
    from .enclosing import LocalWork
    from .work import Attempt, Work


log = logging.getLogger("accede")

tick = itertools.count().__next__
"""A clock that only orders events."""


class Hooks(Protocol):
    """What a scope shows of `OwnHooks`, which belongs to a transaction that began here."""

    xid: str
    is_ending: bool

    @property
    def coordinator(self) -> object:
        """`coordinator_of` returns this with its type."""

    @property
    def outcome(self) -> object: ...

    @property
    def count(self) -> int: ...

    def add(self, hook: Any) -> None: ...


class Gate(Protocol):
    """A `PoolGate`, which must learn that a scope has ended."""

    def end_scope(self, scope: Scope) -> None: ...


@dataclass(eq=False)
class Origin:
    """What all scopes of one request share, in whichever thread or task they run."""

    local_work: set[LocalWork] = field(default_factory=set)
    error_status: Callable[[], object] = lambda: None
    """The error status that the handler has set, if its framework lets it set one and go on."""


@dataclass(eq=False)
class Scope:
    """A stretch of code that runs in one transaction, or in none.

    All threads and tasks that inherit a scope share this object.
    """

    xid: str | None = None
    deadline: float | None = None
    """When the coordinator rolls the transaction back, on the clock of `time.monotonic`."""
    is_local: bool = False
    """There is no XID on purpose, so writes are allowed."""
    is_implied: bool = False
    """It is `local` as a job or an ordinary request, which may also run without a proxy."""
    is_lifespan: bool = False
    """It marks a server's startup and shutdown, and in between gives way to `OUTSIDE`."""
    is_suspended: bool = False
    """There is no XID on purpose, but writes are not allowed by that."""
    is_lost: bool = False
    """It serves a request that belongs to a transaction, but has come without the XID."""
    origin: Origin | None = None
    is_safe_request: bool = False
    """It is `local` only by default, for a method such as GET."""
    enclosing: Scope | None = None
    """The transaction that it has stepped out of."""
    is_finished: bool = False
    """Its transaction has ended, or its request has responded, so it can no longer write."""
    is_over: bool = False
    """Its own code has ended too, so whatever still has it has outlived that."""
    ends_synchronously: bool = False
    """The code that checks its pending work cannot await."""
    began: int = field(default_factory=tick)
    request: str = ""
    """The method and path of the request that it serves."""
    call_id: str | None = None
    """The `x-accede-call` of that request."""
    proofs: list[str] = field(default_factory=list, repr=False)
    """Its `x-accede-proof`, which must be checked before it runs."""
    at_end: Callable[[Scope], object] | None = None
    """Releases the request's permit if the call may be repeated, or ends `note_lost_request`."""
    late_permit: Callable[[], Future[str | None]] | None = None
    """Asks once for the permit of a GET, which needs none until it writes. Gives the refusal."""
    rollback_reason: str | None = None
    """Without an XID, it says that the caller of a request that `is_lost` must roll back."""
    error_response: object = None
    """The status of an error response that was produced inside its transaction."""
    handled_exception: str | None = None
    """What its handler raised after it may have written, if the framework has caught that."""
    has_written: bool = False
    """It may have added work to its transaction, which a repeated request would add again."""
    is_safe_to_repeat: bool = False
    """Its handler has said that the request's writes are idempotent."""
    unanswered_calls: set[object] = field(default_factory=set)
    """The calls that may write, and whose response has not arrived or never will."""
    has_conflict: bool = False
    """A conflict has rolled back a local transaction, and nothing has repeated that yet."""
    has_unsent_write: bool = False
    """A write has found its connection broken, and nothing has repeated that yet."""
    unreached: set[object] = field(default_factory=set)
    """The addresses at which it has failed to connect or to begin, and not succeeded since."""
    is_retryable: bool = False
    """It or a service that it called has met a conflict, and it has not got past that. Unlike
    `has_conflict`, this is no reason for a rollback, so it outlasts an error handler's reads."""
    work: dict[Work, None] = field(default_factory=dict)
    """What has begun here and not ended, in order."""
    hooks: Hooks | None = None
    """Set where the transaction began."""
    undecided: set[Hooks] | None = None
    """The open transactions that began in this request, if its middleware watches them."""
    pool_gates: set[Gate] = field(default_factory=set)

    remote_work: str | None = None
    """An action, a saga or a call that it has made, which must not commit twice."""
    result: bytes | None = None
    """What the commit stores for the idempotency key that the transaction has claimed."""

    successor: Scope | None = None
    """The `local` that replaces it for late work, once its transaction has committed."""
    refusal: str | None = None
    """Why late work will never be allowed to write."""
    has_logged_refusal: bool = False

    def __post_init__(self) -> None:
        # A request has yet to prove its XID.
        if self.xid and not self.request:
            note_xid()

    @property
    def is_ordinary(self) -> bool:
        """Whether its code runs as in `local` now."""
        is_unmarked = self is OUTSIDE or self.is_suspended
        return self.is_local or (is_unmarked and not may_have_lost_xid())

    @property
    def is_explicitly_local(self) -> bool:
        return self.is_local and not self.is_implied

    @property
    def live_xid(self) -> str | None:
        """The transaction that new work would join.

        A scope that is over has leaked here, into a detached task or a connection's next request.
        """
        return None if self.is_over else self.xid

    @property
    def may_have_written(self) -> bool:
        return bool(self.unanswered_calls) or self.has_written

    @property
    def is_settled(self) -> bool:
        return bool(self.successor or self.refusal)

    def settle(self, refusal: str | None) -> None:
        """Decides what becomes of late work. No refusal means that the transaction committed."""
        if not self.is_settled:
            self.is_finished, self.refusal = True, refusal
            self.successor = None if refusal else Scope(is_local=True)

    def why_closed(self) -> str:
        return self.refusal or (
            "it could not wait for the decision in an open local transaction, or in a synchronous "
            "call on an event loop"
        )

    def note_refusal(self, attempt: str) -> str:
        """Returns the error's text. Logs it too, because late work may have nobody to raise to."""
        if not self.is_over:
            return (
                f"this code has outlived its part in the global transaction {self.xid}, so it "
                f"cannot {attempt}; do that before the response is sent, or in accede.after_commit"
            )
        text = (
            f"a task that outlived transaction {self.xid} tried to {attempt}, which was refused "
            f"because {self.why_closed()}"
        )
        if not self.has_logged_refusal:
            self.has_logged_refusal = True
            log.warning("%s", text)
        return text

    def end(self) -> None:
        self.is_finished, self.is_over = self.xid is not None, True
        # A transaction that began here stays admitted until it is decided.
        if self.hooks is None:
            self.leave_pools()
        at_end, self.at_end = self.at_end, None
        if at_end:
            at_end(self)

    def leave_pools(self) -> None:
        for gate in list(self.pool_gates):
            gate.end_scope(self)

    @property
    def setting(self) -> str:
        """The value of `accede.xid` for a statement that starts now."""
        if self.xid is None:
            return "local" if self.is_ordinary else ""
        return "closed" if self.is_finished else self.xid

    @property
    def transaction(self) -> Scope | None:
        """The transaction that its code is inside of, even if it has stepped out."""
        return self if self.xid else self.enclosing

    @property
    def reads(self) -> str:
        """The value of `accede.reads`. Inside a transaction, `local` would wait for its own XID."""
        is_enclosed = self.enclosing is not None and self.enclosing.live_xid is not None
        is_safe_request = self.is_safe_request and not self.is_over
        return "nowait" if self.is_local and (is_safe_request or is_enclosed) else "wait"

    def note_write(self) -> None:
        self.has_written = True
        if self.late_permit and not (self.is_safe_to_repeat or self.is_finished):
            self.late_permit()

    def note_progress(self) -> None:
        """After a retry or a write, an earlier conflict no longer explains a failure."""
        if self.rollback_reason is None:
            self.is_retryable = False

    def roll_back_only(self, reason: str) -> None:
        if self.is_finished:
            log.error(
                "transaction %s may commit despite a failure that came after its function "
                "returned or its response was sent: %s",
                self.xid,
                reason,
            )
        # A finished scope keeps the reason too, so that its streaming response is aborted.
        if self.rollback_reason is None:
            self.rollback_reason = reason


OUTSIDE = Scope()
"""The scope of code that has no context."""
_current: ContextVar[Scope] = ContextVar("accede", default=OUTSIDE)
inherited_scope = _current.get
innermost_lock: ContextVar[Any] = ContextVar("accede_lock", default=None)
"""A `HeldLock` or None. It is here so that `carry` can pass it on."""
attempts: ContextVar[tuple[Attempt, ...]] = ContextVar("accede_attempts", default=())


def current_scope() -> Scope:
    scope = _current.get()
    return scope.successor or scope


def current_xid() -> str | None:
    """Returns the XID of the running task or thread, or None outside a transaction."""
    return current_scope().xid


@contextmanager
def entered(scope: Scope) -> Iterator[None]:
    outer = _current.get()
    _current.set(scope)
    try:
        yield
    finally:
        # A generator may be closed or collected in another task, whose scope must stay as it is.
        if _current.get() is scope:
            _current.set(outer)


def roll_back_only(reason: str) -> None:
    """Makes the current transaction roll back, even if its code goes on and succeeds.

    Where it began, `transaction` raises RolledBackError. A called service responds with 424. The
    first reason is kept. Raises UsageError outside a transaction.
    """
    scope = _current.get()
    if scope.xid is None:
        raise UsageError(
            "roll_back_only was called outside a global transaction; call it inside "
            "accede.transaction, or in a request that has an XID"
        )
    scope.roll_back_only(str(reason) or "roll_back_only was called")


def safe_to_repeat() -> None:
    """Declares that the current request's writes are idempotent.

    An error after a write then leaves the transaction open, so that the caller can repeat the
    request. Rollback-only and pending work still count. Outside a request under an XID, this does
    nothing.
    """
    if scope := _current.get().transaction:
        scope.is_safe_to_repeat = True


def carry[Function: Callable[..., Any]](function: Function) -> Function:
    """Binds a synchronous function to the caller's transaction and lock, for another thread."""
    scope, lock, during = _current.get(), innermost_lock.get(), attempts.get()

    @functools.wraps(function)
    def carried(*args: Any, **kwargs: Any) -> Any:
        outer, earlier = innermost_lock.set(lock), attempts.set((*attempts.get(), *during))
        try:
            with Resumable(scope):
                return refuse_deferred(function(*args, **kwargs), function, "accede.carry")
        finally:
            innermost_lock.reset(outer)
            attempts.reset(earlier)

    return cast(Function, carried)


class Resumable:
    """A scope for work that a server runs in steps, such as a streaming body.

    Between the steps the thread is free for other requests. A scope that one step enters, as with
    `with transaction(…): yield`, is back in force in the next.
    """

    def __init__(self, scope: Scope) -> None:
        self._scope = scope

    def __enter__(self) -> None:
        self._outer = _current.get()
        _current.set(self._scope)

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        # An abandoned coroutine is closed in whichever task the garbage collector interrupts.
        if kind is not GeneratorExit:
            self._scope = _current.get()
            _current.set(self._outer)

    def iterate[Item](self, items: Iterable[Item]) -> Iterator[Item]:
        with self:
            iterator = iter(items)
        while True:
            with self:
                try:
                    item = next(iterator)
                except StopIteration:
                    return
            yield item

    async def iterate_async[Item](self, items: AsyncIterator[Item]) -> AsyncGenerator[Item]:
        try:
            while True:
                with self:
                    try:
                        item = await anext(items)
                    except StopAsyncIteration:
                        return
                yield item
        finally:
            if close := getattr(items, "aclose", None):
                with self:
                    await close()
