"""Holds back a call's status until its verdict is known, and confirms its XID."""

from contextlib import suppress
from typing import Any, NamedTuple, NoReturn

import grpc
from grpc import aio

from .._calls.headers import CALL, REPLACED, onward_call_id


class _Metadatum(NamedTuple):
    key: str
    value: str | bytes


class BufferedStatus:
    """Stands in for a handler's context. The `abort` of grpc.aio would send the status at once.

    It also remembers what it is told, because the context that grpc.aio gives to a synchronous
    handler cannot be asked.
    """

    def __init__(self, context: Any, confirmation: list[tuple[str, str]]) -> None:
        self._context, self._confirmation = context, confirmation
        self._has_confirmed = self.has_responded = False
        self._code: grpc.StatusCode | None = None
        self._trailers: Any = ()
        self.aborted_with: tuple[grpc.StatusCode, str] | None = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._context, name)

    def invocation_metadata(self) -> Any:
        given = self._context.invocation_metadata()
        if not (call_id := dict(self._confirmation).get(CALL)):
            return given
        onward = onward_call_id(call_id)
        return tuple(_Metadatum(name, onward if name == CALL else value) for name, value in given)

    def send_initial_metadata(self, initial_metadata: Any) -> Any:
        self._has_confirmed = True
        own = _without_replaced(initial_metadata)
        return self._context.send_initial_metadata((*own, *self._confirmation))

    def confirm(self) -> None:
        """Call this just before a message or a success, because headers can be sent only once."""
        self.has_responded = True
        if not self._has_confirmed:
            # An outer interceptor may have sent them, or the caller may be gone.
            with suppress(Exception):
                self.send_initial_metadata(())

    async def confirm_async(self) -> None:
        self.has_responded = True
        if not self._has_confirmed:
            with suppress(Exception):
                await self.send_initial_metadata(())

    async def write(self, message: Any) -> None:
        await self.confirm_async()
        await self._context.write(message)

    def set_code(self, code: grpc.StatusCode) -> None:
        self._context.set_code(code)
        self._code = code

    def set_trailing_metadata(self, trailing_metadata: Any) -> None:
        self._context.set_trailing_metadata(trailing_metadata)
        self._trailers = trailing_metadata

    def abort(
        self, code: grpc.StatusCode, details: str = "", trailing_metadata: Any = ()
    ) -> NoReturn:
        if trailing_metadata:
            self.set_trailing_metadata(trailing_metadata)
        self.set_code(code)
        self.aborted_with = code, details
        raise aio.AbortError

    def abort_with_status(self, status: Any) -> NoReturn:
        self.abort(status.code, status.details, status.trailing_metadata)

    @property
    def final_code(self) -> grpc.StatusCode:
        return _status_code(self.code() if hasattr(self._context, "code") else self._code)

    def add_trailers(self, marks: list[tuple[str, str]]) -> None:
        can_ask = hasattr(self._context, "trailing_metadata")
        own = self.trailing_metadata() if can_ask else self._trailers
        self.set_trailing_metadata((*_without_replaced(own), *marks))


def error_code_of(context: Any) -> str | None:
    """The error status that a handler has set so far, if its context can be asked."""
    code = _status_code(context.code() if hasattr(context, "code") else None)
    return None if code is grpc.StatusCode.OK else code.name


def _status_code(code: object) -> grpc.StatusCode:
    # The context of grpc.aio may give the number.
    known = (it for it in grpc.StatusCode if code in (it, it.value[0]))
    return next(known, grpc.StatusCode.OK)


def _without_replaced(metadata: Any) -> list[tuple[str, Any]]:
    """A handler may forward the metadata of a call that it has made."""
    return [(name, value) for name, value in metadata or () if name not in REPLACED]
