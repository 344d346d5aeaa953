"""The shared scenarios that cannot occur in Rust. A name that matches none fails the run."""

from vocabulary import SCENARIOS


def _starting_with(start: str) -> list[str]:
    return [name for name in SCENARIOS if name.startswith(start)] or [start]


_BY_REASON = {
    "Orders for actions and steps arrive on the agent's session. There is no endpoint to call.": [
        "callbacks: each direction runs its handler",
        "callbacks: a callback that is not provably the coordinators runs nothing",
        "callbacks: a callback without a handler runs nothing",
        "callbacks: a replay is refused",
        "callbacks: a handlers error decides the status",
        "callbacks: a step that ends after its rollback is canceled again unless it refused",
        "callbacks: a step runs only while its transaction is known to be active",
    ],
    "Requests share one ordered stream. It can break, but cannot lose a single response.": [
        "actions: lost responses add the action once",
        "keys: lost responses run the request once",
        "sagas: a lost response does not repeat the saga",
    ],
    "Rust asks over gRPC, which the relays do not carry.": [
        "outsiders: a request does not run if its proof cannot be checked",
        "repeated calls: a get that is repeated while it still runs rolls back",
        "repeated calls: a lost permission is asked for again",
        "repeated calls: an attempt does not run without permission",
    ],
    "An action has no timeout of its own and no second cancel. Its cancel must fail a late try.": [
        "actions: a late run is canceled again",
        "actions: a late run that fails is canceled again",
        "actions: a late run whose end is not reported is canceled again",
    ],
    "A lock has no term and no renewals of its own. It lasts as long as its client's lease.": [
        "locks: a lock is renewed while another waits for longer than its term",
        "locks: a lock whose renewals get no response is lost",
    ],
    "A spawned task inherits no context, and `spawn_in_transaction` must be awaited.": [
        *_starting_with("late work: "),
    ],
    "A callee that fails after a write always rolls back.": [
        "failed calls: a request that is safe to repeat can be retried after its write",
        "failed calls: a request that is safe to repeat can still ask for a rollback",
        "repeated calls: a request that is safe to repeat may be repeated",
        "repeated calls: a get that is safe to repeat may be repeated",
    ],
    "Between Rust services, a call that fails after a conflict always rolls back.": [
        "conflicts: a caller may repeat the call itself",
    ],
    "`retry` repeats no attempt that has committed a local transaction with a write.": [
        "conflicts: retry repeats a whole transaction that has rolled back",
    ],
    "Only the client that has begun a transaction can run hooks for it.": [
        "repeated calls: an attempt that has left a hook is not repeated",
    ],
    "Neither axum nor sqlx has commit hooks, and `after_end` runs whatever has happened.": [
        "table: the framework hook runs in an ordinary request",
        *_starting_with("local transactions: a hook "),
    ],
    "No process-wide hook reaches its HTTP clients.": _starting_with("plain calls: a caller "),
    "A function's `Ok` can be of any type, and an error's response is like any other.": [
        *_starting_with("signs of failure: a returned error response "),
        *_starting_with("signs of failure: a handled exception "),
    ],
    "The library needs no proxy.": ["table: a caught error of a dead proxy prevents the commit"],
}

SKIPPED = {name: reason for reason, names in _BY_REASON.items() for name in names}
