"""An action: a function with a cancel, and optionally a confirm."""

from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, cast

from .._context.waiting import running_loop
from .._errors import ActionError, UsageError
from .call import ActionCall
from .fence import Fence
from .handlers import Call, Handler
from .saga import Step

if TYPE_CHECKING:
    from .registry import Actions


class Action[Input, Result]:
    """Created by `Actions.action`."""

    def __init__(
        self, actions: Actions, name: str, timeout: float, run: Callable[..., Result]
    ) -> None:
        self.name, self._actions, self._timeout = name, actions, timeout
        self._handlers = {"run": Handler(run, is_run=True)}
        self.__doc__ = run.__doc__

    def confirm[Function: Callable[..., Any]](self, function: Function) -> Function:
        """Decorates the handler that runs after the commit, until it succeeds."""
        return self._define("confirm", function)

    def cancel[Function: Callable[..., Any]](self, function: Function) -> Function:
        """Decorates the handler that runs after a rollback, until it succeeds.

        It also runs if `run` failed or never started.
        """
        return self._define("cancel", function)

    def __call__(self, input: Input | None = None) -> Result:
        """Runs the action in the current global transaction. Await it if `run` is asynchronous.

        Raises what `run` raises, or ActionError. Either way, the transaction rolls back.
        """
        call = ActionCall(self, input)
        return cast(Result, call.run_async() if self._handlers["run"].is_async else call.run())

    def step(
        self,
        input: Input | None = None,
        *,
        label: str | None = None,
        after: Sequence[Step | str] | None = None,
        attempt_timeout: float | timedelta = 10,
        attempts: int = 3,
        retry_forward: bool = False,
    ) -> Step:
        """Makes a step for `run_saga`. The options are those of `Step`."""
        self._check(input)
        self._actions._loop = running_loop() or self._actions._loop
        if self._confirms:
            raise ActionError(
                f"action {self.name!r} has a confirm, which a saga never calls; call it in a "
                "transaction instead"
            )
        return Step(
            self._actions._endpoint().url,
            self.name,
            input,
            label=label,
            after=after,
            attempt_timeout=attempt_timeout,
            attempts=attempts,
            retry_forward=retry_forward,
        )

    @property
    def _confirms(self) -> bool:
        return "confirm" in self._handlers

    def _check(self, input_: object) -> None:
        if "cancel" not in self._handlers:
            raise UsageError(
                f"action {self.name!r} has no cancel, so a rollback could not undo it; decorate a "
                "function with its `cancel`"
            )
        if input_ is not None and not self._handlers["run"].takes_input:
            raise UsageError(f"action {self.name!r} takes no input, but was given one")

    def _call_for(
        self, handler: str, xid: str, branch: int, result: Any = None, results: Any = None
    ) -> Call:
        fence = Fence(xid, branch, self.name, handler, self._confirms)
        return Call(xid, branch, result, results or {}, fence)

    def _define[Function: Callable[..., Any]](self, handler: str, function: Function) -> Function:
        if handler in self._handlers:
            raise ValueError(f"action {self.name!r} already has a {handler}")
        self._handlers[handler] = Handler(function)
        return function
