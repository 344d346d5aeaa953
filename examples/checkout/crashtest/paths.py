"""The three paths that an order can take, and the exchanges on each."""

from dataclasses import dataclass

from processes import until

from .books import Order
from .checkout import UNSAVABLE_CENTS, USUAL_CENTS, Checkout
from .provider import CARD_LIMIT_CENTS
from .watch import BEGIN, Watch


@dataclass(frozen=True)
class Path:
    cents: int
    status: int
    first: str
    """The first exchange in which it differs from a committed order."""
    callbacks: frozenset[str]
    agents_last: str
    """The last of an agent's own exchanges, which runs concurrently with the callbacks."""

    def has_ended(self, checkout: Checkout, watch: Watch) -> bool:
        is_agent_done = not checkout.has_agent or self.agents_last in watch.ended
        return is_agent_done and self.callbacks <= watch.ended


_CONFIRMED = frozenset({"callback confirm", "callback message"})
_CANCELED = frozenset({"callback cancel"})
_SENT, _UNDONE = "database DELETE accede_outbox", "callback undo"

COMMITTED = Path(USUAL_CENTS, 200, f"coordinator {BEGIN}", _CONFIRMED, _SENT)
DECLINED = Path(CARD_LIMIT_CENTS + 1, 402, "provider authorize", _CANCELED, _UNDONE)
UNSAVED = Path(UNSAVABLE_CENTS, 503, "database INSERT orders", _CANCELED, _UNDONE)


def expect(what: str, actual: object, *allowed: object) -> None:
    if actual not in allowed:
        raise AssertionError(f"{what}: expected {' or '.join(map(str, allowed))}, got {actual}")


def follow(checkout: Checkout, path: Path, *, count_fsyncs: bool = False) -> tuple[Order, Watch]:
    """Places an order, and records its exchanges up to the last callback."""
    order = checkout.new_order(path.cents)
    with checkout.watching(order, count_fsyncs=count_fsyncs) as watch:
        expect(f"the status of {order.id}", checkout.place(order), path.status)
        until(f"the callbacks of {order.id}", lambda: path.has_ended(checkout, watch))
    return order, watch
