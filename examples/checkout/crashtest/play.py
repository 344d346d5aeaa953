"""Plays all scenarios against one language's service."""

from collections.abc import Callable
from functools import partial

from . import scenarios
from .checkout import Checkout, Setup
from .kills import Kills
from .paths import expect
from .report import Results
from .service import has_agent

_PLAIN = {
    "committed-order": scenarios.committed_order,
    "declined-card": scenarios.declined_card,
    "sold-out": scenarios.sold_out,
    "failure-after-charge": scenarios.failure_after_charge,
    "repeated-key": scenarios.repeated_key,
    "reused-key": scenarios.reused_key,
    "concurrent-duplicates": scenarios.concurrent_duplicates,
    "unsigned-callback": scenarios.unsigned_callback,
    "replayed-callback": scenarios.replayed_callback,
}
_OF_HTTP_CALLBACKS = {"unsigned-callback", "replayed-callback"}
SCENARIOS = [
    *_PLAIN,
    "forgotten-key",
    "calls-of-an-action",
    "killed-while-ordering",
    "killed-while-canceling",
    "late-request",
    "retry-after-kill",
    "nothing-stuck",
]


def play(setup: Setup, results: Results, all_kills: bool, say: Callable[[str], None]) -> None:
    if has_agent(results.language):
        results.inapplicable |= _OF_HTTP_CALLBACKS
    checkout = Checkout(results.language, setup)
    kills, forgotten = Kills(checkout, all_kills, say), scenarios.ForgottenKey(checkout)

    def run(name: str, scenario: Callable[[], str | None]) -> None:
        if name not in results.inapplicable:
            checkout.scenario = name
            results.run(name, scenario)

    def audit() -> None:
        checkout.settle()
        for order, disagreement in checkout.disagreements():
            results.fail(order.scenario, disagreement)
        expect("the calls that the provider refused", checkout.provider.refusals, [])

    # First, while the coordinator has no other work.
    run("calls-of-an-action", partial(scenarios.calls_of_an_action, checkout))
    run("forgotten-key", forgotten.place)
    # The killed orders time out during the later scenarios.
    run("late-request", kills.with_late_requests)
    run("killed-while-ordering", kills.while_ordering)
    run("killed-while-canceling", kills.while_canceling)
    for name, scenario in _PLAIN.items():
        run(name, partial(scenario, checkout))
    run("forgotten-key", forgotten.repeat)
    run("nothing-stuck", audit)
    # A retry completes an order, and could hide what its first attempt has left.
    if results.all_passed():
        run("retry-after-kill", kills.retry_all)
        run("nothing-stuck", audit)
