"""What the strict clients share: a failed call makes its transaction roll back."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from urllib.parse import urlsplit

from ._context import Scope, current_scope
from ._work import Work


class Call(Work):
    """A call to another service, which is pending work until it ends."""

    def __init__(self, name: str) -> None:
        super().__init__()
        self._name, self._scope = name, current_scope()
        self.join(self._scope)

    def problem(self, scope: Scope) -> str | None:
        if self.has_ended:
            return None
        return f"the call {self._name} was still running at the end; wait for it"

    def fail(self, how: str) -> None:
        # Without a response, nobody knows how much of its work the other service has done.
        if self._scope.xid and self._scope.rollback_reason is None:
            self._scope.roll_back_only(f"the call {self._name} {how}")

    def fail_with(self, error: BaseException) -> None:
        # Only the type, because the message may have the URL's credentials or query.
        self.fail(f"failed with {type(error).__name__}")

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Watches a body, since a service that fails after its status cuts the body short."""
        try:
            yield
        except GeneratorExit:
            raise
        except BaseException as error:
            self.fail_with(error)
            raise


class HttpCall(Call):
    """As a context manager, it ends the call."""

    def __init__(self, method: object, url: object, allow: Collection[int]) -> None:
        parts = urlsplit(str(url))
        super().__init__(f"{method} {parts.scheme}://{parts.netloc.rpartition('@')[2]}{parts.path}")
        self._allow = allow

    def check(self, status: int) -> None:
        if status >= 400 and status not in self._allow:
            self.fail(f"got the status {status}")

    def __enter__(self) -> HttpCall:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if error is not None:
            self.fail_with(error)
        self.end(committed=True)
