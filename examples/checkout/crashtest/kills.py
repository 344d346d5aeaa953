"""Kills the service at the exchanges of an order, one order for each kill."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress

from processes import until

from .books import Order
from .checkout import NO_RESPONSE, Checkout
from .paths import COMMITTED, DECLINED, UNSAVED, Path, expect, follow
from .watch import Exchange, Kill

# On a busy machine, an order can time out before it reaches its kill.
_ATTEMPTS = 3
_LATE_AUTHORIZATION = Kill("late", "provider authorize")
# How many polls and batches an order has depends on timing.
_IRREGULAR = ("GetOutcome", "DELETE undo_log #")


class Kills:
    """By default, kills after each step. With `is_full`, before and after every exchange."""

    def __init__(self, checkout: Checkout, is_full: bool, say: Callable[[str], None]) -> None:
        self._checkout, self._is_full, self._say = checkout, is_full, say
        self._killed: list[tuple[Path, Order]] = []

    def while_ordering(self) -> str:
        return self._play(self._around, COMMITTED)

    def while_canceling(self) -> str:
        return self._play(self._around, UNSAVED, *([DECLINED] if self._is_full else []))

    def with_late_requests(self) -> str:
        if self._is_full:
            return self._play(self._late, COMMITTED, UNSAVED)
        return self._play(lambda _: [_LATE_AUTHORIZATION], COMMITTED)

    def retry_all(self) -> str:
        """Once every killed order is decided, a retry must get the usual response."""
        for path, order in self._killed:
            order.scenario = self._checkout.scenario
            order.story += ", retried at the end"
            expect(f"{order.id} ({order.story})", self._checkout.place(order), path.status)
        return _count(len(self._killed), "order")

    def _late(self, path: Path) -> Iterator[Kill]:
        for name, exchange in self._exchanges(path):
            if exchange.is_step and exchange.peer != "callback":
                yield Kill("late", name)

    def _around(self, path: Path) -> Iterator[Kill]:
        for name, exchange in self._exchanges(path):
            if self._is_full:
                yield Kill("before", name)
            if self._is_full or exchange.is_step:
                yield Kill("after", name)

    def _exchanges(self, path: Path) -> list[tuple[str, Exchange]]:
        """Those that two orders have in common, except the irregular ones."""
        one, other = (follow(self._checkout, path)[1].begun for _ in range(2))
        if self._checkout.has_agent:
            # Otherwise a change to the agent's SQL could drop a kill unnoticed.
            expect("the steps of two orders", _steps(one), _steps(other))
        names = [name for name in one if name in other and not any(x in name for x in _IRREGULAR)]
        return [(name, one[name]) for name in names[names.index(path.first) :]]

    def _play(self, choose: Callable[[Path], Iterable[Kill]], *paths: Path) -> str:
        kills = [(path, kill) for path in paths for kill in choose(path)]
        for path, kill in kills:
            if not any(self._attempt(path, kill) for _ in range(_ATTEMPTS)):
                raise AssertionError(f"{_ATTEMPTS} orders did not reach [{kill.exchange}]")
        return _count(len(kills), "kill")

    def _attempt(self, path: Path, kill: Kill) -> bool:
        checkout = self._checkout
        order = checkout.new_order(path.cents)
        with checkout.watching(order, kill) as watch:
            status = checkout.place(order)
            with suppress(TimeoutError):
                until("the kill", lambda: watch.has_killed or path.has_ended(checkout, watch), 30)
            if not watch.disarm():
                return False
        until("the service to die", lambda: watch.has_killed)
        order.story = str(kill)
        self._say(f"{order.id} {kill}")
        if kill == _LATE_AUTHORIZATION:
            # The cancel is now due, and would overtake the request unless it were held back.
            checkout.coordinator.accede("tx", "rollback", watch.xid)
        checkout.start_service()
        self._killed.append((path, order))
        # Every other customer retries at once. The others' orders must end well without that.
        if status == NO_RESPONSE and len(self._killed) % 2 == 0:
            order.story += ", retried at once"
            expect(f"{order.id} ({order.story})", checkout.place(order), path.status, 425)
        return True


def _steps(exchanges: dict[str, Exchange]) -> list[str]:
    """Without repetitions."""
    return sorted(name for name, each in exchanges.items() if each.is_step and "#" not in name)


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"
