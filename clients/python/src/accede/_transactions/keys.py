"""`transaction(key=…)`: a repeated request gets the first result."""

import asyncio
import functools
import hashlib
import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, cast
from uuid import UUID

from .._context.scope import Scope, carry, current_scope
from .._context.signatures import signature_of
from .._context.waiting import in_thread
from .._context.work import Work, ask, ask_async, check_conflict, obstacle, pending
from .._coordinator.client import about, coordinator_of
from .._coordinator.json import NotJsonError, from_base64
from .._coordinator.late_work import learn_decision, learn_decision_async
from .._coordinator.member import CallError
from .._databases.errors import error_code
from .._errors import BeginError, InProgressError, KeyReusedError, UsageError
from . import answers
from .fingerprint import fingerprint
from .results import Results

Key = str | int | UUID
ARGUMENTS: Any = object()
"""The default of `request`."""

_MAX_KEY_BYTES = 255
_UNIQUE_VIOLATIONS = ("23505", 1062)

salt = ""
"""A test environment changes this, so that no test finds another's keys."""


@dataclass(frozen=True)
class KeyOptions:
    name: str
    key: object
    request: object
    database: object


class _DuplicateError(Exception):
    """Rolls back the empty transaction of a request whose result the coordinator has."""

    def __init__(self, result: object) -> None:
        super().__init__("it repeats a request that is done")
        self.result = result


def keyed[Function: Callable[..., Any]](
    function: Function, options: KeyOptions, around: Callable[[Any], Any]
) -> Function:
    """`around` gives a function its transaction, and its retries."""
    plain, is_async = around(function), inspect.iscoroutinefunction(function)
    signature, results = signature_of(function), Results(function)

    def prepare(args: Any, kwargs: Any) -> _Request | None:
        key = options.key(*args, **kwargs) if callable(options.key) else options.key
        if key is None:
            return None
        request = options.request
        if request is ARGUMENTS:
            request = dict(signature.bind(*args, **kwargs).arguments)
            if (first := next(iter(signature.parameters), None)) in ("self", "cls"):
                del request[first]
        elif callable(request):
            request = request(*args, **kwargs)
        if options.request is None or (options.request is ARGUMENTS and not request):
            raise UsageError(
                f"transaction {options.name!r} has a key but no request, so a different request "
                "with that key would get the first result; pass its data as `request`"
            )
        return _Request(options, key, request, results, is_async)

    def run(*args: Any, **kwargs: Any) -> Any:
        learn_decision()
        if not (request := prepare(args, kwargs)):
            return plain(*args, **kwargs)
        try:
            return around(request.run)(functools.partial(function, *args, **kwargs))
        except _DuplicateError as duplicate:
            return duplicate.result

    async def run_async(*args: Any, **kwargs: Any) -> Any:
        await learn_decision_async()
        if not (request := prepare(args, kwargs)):
            return await plain(*args, **kwargs)
        try:
            return await around(request.run_async)(functools.partial(function, *args, **kwargs))
        except _DuplicateError as duplicate:
            return duplicate.result

    return cast(Function, functools.wraps(function)(run_async if is_async else run))


class _Request:
    """One call with a key. It is checked before its transaction begins, and then runs in it."""

    def __init__(
        self, options: KeyOptions, key: object, request: object, results: Results, is_async: bool
    ) -> None:
        self._results = results
        self._title = title = f"transaction {options.name!r}"
        self._key, self._id = key, _id_of(options.name, key)
        try:
            self._content = fingerprint(request)
        except (TypeError, ValueError, RecursionError) as error:
            raise UsageError(
                f"{title} cannot compare this request with its retries: {error}; as `request`, "
                "pass a function of the arguments that returns the request's data"
            ) from None
        self._answers = answers.choose(options.database, is_async, title)
        self._is_done = False
        """The first request has committed, but the coordinator has no result."""
        self._joins = current_scope().live_xid is not None
        if self._joins and not self._answers:
            raise UsageError(
                f"{title} joins another, so only a database can keep its key; pass `database`, or "
                "give the key to the outermost transaction"
            )

    def run(self, function: Callable[[], Any]) -> Any:
        if not self._joins:
            self._claim()
        if self._answers and (answer := self._answers.run(answers.look_up(self._id))):
            return self._repeat(answer)
        self._check_not_done()
        result = function()
        ask(current_scope())
        if (statement := self._keep(result)) and self._answers:
            with self._storing():
                self._answers.run(statement)
        return result

    async def run_async(self, function: Callable[[], Any]) -> Any:
        if not self._joins:
            await asyncio.wrap_future(in_thread(carry(self._claim)))
        if self._answers and (answer := await self._answers.run_async(answers.look_up(self._id))):
            return self._repeat(answer)
        self._check_not_done()
        result = await function()
        await ask_async(current_scope())
        if (statement := self._keep(result)) and self._answers:
            with self._storing():
                await self._answers.run_async(statement)
        return result

    def _claim(self) -> None:
        scope = current_scope()
        coordinator = coordinator_of(scope)
        assert coordinator, "a transaction that has joined none has begun here"
        request = {**about(str(scope.xid)), "key": self._id, "content": str(self._content)}
        try:
            claim = coordinator._call("Keys/Claim", request)
        except CallError as error:
            raise BeginError(f"cannot claim the key of {self._title}: {error}") from None
        self._is_done = claim["state"] == "DONE"
        if self._is_done and claim["result"]:
            raise _DuplicateError(self._decode(from_base64(claim["result"])))
        if claim["state"] not in ("FRESH", "DONE"):
            raise self._reused() if claim["state"] == "OTHER_CONTENT" else self._in_progress()

    def _repeat(self, answer: object) -> object:
        content, stored = answers.read(answer)
        if content != self._content:
            raise self._reused()
        result = self._decode(stored)
        if self._is_done:
            raise _DuplicateError(result)
        self._encode(result)
        return result

    def _decode(self, stored: object) -> object:
        try:
            return self._results.decode(stored)
        except Exception as error:
            raise UsageError(
                f"{self._title} with the key {self._key!r} has committed before, but its result "
                "does not fit the function's return annotation; keep that compatible for a week"
            ) from error

    def _check_not_done(self) -> None:
        if self._is_done:
            raise UsageError(
                f"{self._title} with the key {self._key!r} has committed before, but without its "
                "result, as after `Coordinator.commit`; look the result up in your own data"
            )

    def _keep(self, result: object) -> answers.Step | None:
        """Returns the statement that stores the result, unless the transaction must roll back."""
        scope = current_scope()
        # Now, because the commit of the result would look like a repetition.
        check_conflict(scope)
        if self._joins:
            # A called service may commit its session after this function, as the request ends.
            _Dependency(list(pending(scope))).join(scope)
        elif reason := obstacle(scope):
            # If the pending work ended in time for the commit, that would have no stored result.
            scope.roll_back_only(reason)
        if scope.rollback_reason is not None:
            return None
        return answers.store(self._id, self._content, self._encode(result))

    def _encode(self, result: object) -> bytes:
        if inspect.iscoroutine(result):
            result.close()
        try:
            content = self._results.encode(result)
        except NotJsonError as error:
            raise UsageError(
                f"{self._title} rolls back, because a duplicate could not get its result, which "
                f"{error}"
            ) from None
        if not self._joins:
            current_scope().result = content
        return content

    @contextmanager
    def _storing(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            if error_code(error) in _UNIQUE_VIOLATIONS:
                raise self._in_progress() from None
            raise

    def _in_progress(self) -> InProgressError:
        return InProgressError(
            f"another {self._title} with the key {self._key!r} is in progress; retry later to get "
            "its result"
        )

    def _reused(self) -> KeyReusedError:
        return KeyReusedError(
            f"the key {self._key!r} of {self._title} was used for a different request; give each "
            "request its own key"
        )


class _Dependency(Work):
    """Keeps a stored result from committing without the work that was pending at its return."""

    def __init__(self, works: list[Work]) -> None:
        super().__init__()
        self._works = works

    def problem(self, scope: Scope) -> str | None:
        if any(work.has_ended and not work.has_committed for work in self._works):
            return "a local transaction that was open when a key's result was stored did not commit"
        return None


def _id_of(name: str, key: object) -> str:
    is_key = isinstance(key, (str, int, UUID)) and not isinstance(key, bool)
    text = (key if isinstance(key, str) else str(key)).encode(errors="surrogatepass")
    if not is_key or not 1 <= len(text) <= _MAX_KEY_BYTES:
        found = f"{len(text)} bytes" if is_key else f"the type {type(key).__name__}"
        raise UsageError(
            f"the key of transaction {name!r} has {found}; pass a text of 1 to {_MAX_KEY_BYTES} "
            "bytes, or None to run without a key"
        )
    digest = hashlib.sha256(f"accede-key\0{salt}{name}\0".encode() + text).digest()
    return str(UUID(bytes=digest[:16]))
