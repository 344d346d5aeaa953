"""What an order must leave behind: everything, or nothing."""

from dataclasses import dataclass, field

from .provider import Payment


@dataclass
class Order:
    """An order for a product of its own, so that it never waits for another one's locks."""

    id: str
    product: str
    cents: int
    scenario: str
    story: str = ""
    """What was done to it, for the report of a failure."""
    acknowledged: set[str] = field(default_factory=set)
    """The payments in the successful responses."""


@dataclass(frozen=True)
class Row:
    product: str
    cents: int
    payment: str


@dataclass(frozen=True)
class Traces:
    """What the database and the provider know about an order."""

    row: Row | None
    units_taken: int
    payments: list[Payment]
    emails: int


def disagreement(order: Order, traces: Traces) -> str | None:
    """Describes the traces, unless they are those of exactly one whole order, or of none."""
    live = [payment for payment in traces.payments if payment.state != "voided"]
    if row := traces.row:
        agrees = (
            (row.product, row.cents) == (order.product, order.cents)
            and live == [Payment(row.payment, order.id, order.cents, "captured")]
            and (traces.units_taken, traces.emails) == (1, 1)
            and order.acknowledged <= {row.payment}
        )
    else:
        agrees = not (live or traces.units_taken or traces.emails or order.acknowledged)
    if agrees:
        return None
    card = ", ".join(f"{payment.id} {payment.state}" for payment in traces.payments)
    return (
        f"{order.id}{order.story and f' ({order.story})'}: card: {card or 'nothing'}; "
        f"row: {row or 'none'}; units taken: {traces.units_taken}; emails: {traces.emails}; "
        f"acknowledged: {', '.join(sorted(order.acknowledged)) or 'no'}"
    )
