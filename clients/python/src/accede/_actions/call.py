"""Calls an action in the caller's thread or task, between Actions/Add and Actions/End."""

import asyncio
import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from .._context.scope import log
from .._context.waiting import in_thread
from .._coordinator.client import about, coordinator_of, default_coordinator, request_id
from .._coordinator.json import to_base64
from .._coordinator.member import CallError
from .._errors import ActionError
from .handlers import Call
from .remote_work import RemoteWork, encoded, refuse_enclosing_writes

if TYPE_CHECKING:
    from .action import Action

# An event loop keeps only weak references to its tasks.
_tasks: set[asyncio.Task[Any]] = set()


class ActionCall:
    """It is pending work from its creation, so a call that is never awaited cannot commit."""

    def __init__(self, action: Action[Any, Any], input_: object) -> None:
        self._action, self._work = action, RemoteWork(f"action {action.name!r}")
        self._xid = self._work.xid
        self._deadline = time.monotonic() + action._timeout
        self._is_abandoned = False
        """The caller's task was canceled."""
        self._result: bytes | None = None
        self._problem: str | None = None
        """Why a successful run does not count."""
        with self._failing():
            action._check(input_)
            refuse_enclosing_writes(self._work.title, self._work.scope.began)
            self._input = encoded("input", action.name, input_)
            self._endpoint = action._actions._endpoint()
            given = coordinator_of(self._work.scope) or action._actions._coordinator
            self._coordinator = given or default_coordinator()

    def run(self) -> Any:
        handlers = self._action._handlers
        with self._failing():
            self._add()
            try:
                result = self._keep(handlers["run"].run(*self._arguments("run")))
            finally:
                if self._end():
                    with self._canceling():
                        handlers["cancel"].run(*self._arguments("cancel"))
            return self._succeed(result)

    async def run_async(self) -> Any:
        """Keeps the caller's cancellation from `run`, which goes on to its end.

        It would abort a request that the provider still carries out, after the cancel.
        """
        loop = self._action._actions._loop = asyncio.get_running_loop()
        _tasks.add(task := loop.create_task(self._run_to_end()))
        task.add_done_callback(_tasks.discard)
        with self._failing():
            try:
                return self._succeed(await asyncio.shield(task))
            except asyncio.CancelledError:
                self._is_abandoned = True
                raise

    async def _run_to_end(self) -> Any:
        handlers, result = self._action._handlers, None
        await asyncio.wrap_future(in_thread(self._add))
        try:
            if not self._is_abandoned:
                result = self._keep(await handlers["run"].run_async(*self._arguments("run")))
        except Exception:
            # Not if this task is canceled too. Then the cancel waits, as it does after a crash.
            await self._end_async()
            raise
        await self._end_async()
        return result

    async def _end_async(self) -> None:
        if await asyncio.wrap_future(in_thread(self._end)):
            with self._canceling():
                await self._action._handlers["cancel"].run_async(*self._arguments("cancel"))

    def _add(self) -> None:
        action = self._action
        url = f"{self._endpoint.url}/{action.name}"
        signatures = self._endpoint.verifier._signatures(f"action.0.{url}".encode())
        request = {
            **about(self._xid),
            "request": request_id(),
            "name": action.name,
            "url": url,
            "input": to_base64(self._input),
            "confirms": action._confirms,
            "timeout_ms": round(action._timeout * 1000),
            "signature": b" ".join(signatures).decode(),
        }
        try:
            self._branch = int(self._coordinator._call("Actions/Add", request)["branch"])
        except CallError as error:
            raise ActionError(f"action {action.name!r} did not run: {error}") from None

    def _arguments(self, handler: str) -> tuple[Call, object]:
        result = self._result and json.loads(self._result)
        call = self._action._call_for(handler, self._xid, self._branch, result)
        return call, json.loads(self._input)

    def _keep(self, result: object) -> object:
        self._result = encoded("result", self._action.name, result)
        return result

    def _end(self) -> bool:
        """Reports the end of `run`, and returns whether a cancel may have overtaken it."""
        result = None if self._is_abandoned else self._result
        failed = result is None
        report = {"result": to_base64(result)} if result else {"failed": True}
        request = {**about(self._xid), "branch": self._branch, **report}
        try:
            response = self._coordinator._call("Actions/End", request)
        except CallError as error:
            self._problem = f"its end could not be reported: {error}"
            is_late = time.monotonic() > self._deadline
            began_here = self._work.scope.hooks is not None
            # Otherwise the report may have arrived, and a careless caller may still commit.
            cannot_commit = failed or began_here or error.is_unknown_xid
            if is_late and not cannot_commit:
                self._log_lost_cancel(error)
            elif failed:
                log.warning("%s of transaction %s: %s", self._work.title, self._xid, self._problem)
            return is_late and cannot_commit
        if response["rolled_back"]:
            self._problem = f"transaction {self._xid} was rolled back meanwhile"
        return bool(response.get("cancel_again"))

    def _succeed(self, result: object) -> object:
        if self._problem:
            raise ActionError(f"{self._work.title} ran, but will be canceled: {self._problem}")
        self._work.end(committed=True)
        return result

    @contextmanager
    def _failing(self) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            self._work.fail(error)
            raise

    @contextmanager
    def _canceling(self) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            self._log_lost_cancel(error)
            if not isinstance(error, Exception):
                raise

    def _log_lost_cancel(self, error: BaseException) -> None:
        log.error(
            "%s of transaction %s outlasted its timeout, and may have taken effect after its "
            "cancel; if the transaction rolled back, undo it by hand (its key is %s-%d)",
            self._work.title,
            self._xid,
            self._xid,
            self._branch,
            exc_info=error,
        )
