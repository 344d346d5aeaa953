"""The scope of `use_xid`, whose end says nothing about its transaction."""

from .._context.scope import Scope
from .._errors import BeginError
from .client import Outcome, default_coordinator, rolled_back
from .member import CallError

_SECONDS_PER_QUESTION = 3.0


class JoinedScope(Scope):
    """A task that outlives the block cannot write until the transaction has committed.

    The task never waits for the decision, because the code that decides may be awaiting the task.
    """

    _can_ask = True

    @property
    def live_xid(self) -> str | None:
        return None if self.is_settled else self.xid

    @property
    def must_ask(self) -> bool:
        return self.is_over and self._can_ask and not self.is_settled

    def ask_for_decision(self) -> None:
        try:
            verdict = default_coordinator()._poll(str(self.xid), _SECONDS_PER_QUESTION)
        except (BeginError, CallError) as error:
            self._can_ask = False
            if isinstance(error, CallError) and error.is_unknown_xid:
                self.settle(f"its outcome is unknown: {error}")
            return
        if verdict.outcome is not Outcome.ACTIVE:
            self.settle(verdict.refusal)

    def check_late_join(self, name: str) -> None:
        if not self.is_over or self.is_settled:
            return
        problem = (
            f"transaction {name!r} began after its use_xid block had ended, so {self.xid} may "
            "commit without it; await it inside the block, or start it in accede.local to make it "
            "independent"
        )
        default_coordinator().roll_back(str(self.xid), problem)
        raise rolled_back(str(self.xid), "REQUESTED", problem)

    def why_closed(self) -> str:
        return self.refusal or "its use_xid block had ended"
