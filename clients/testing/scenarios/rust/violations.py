"""Mistakes that could commit half of a transaction, and so roll it back."""

import threading
from collections.abc import Callable, Mapping
from functools import partial

from processes import until
from vocabulary import FAIL, REQUESTED, A, B, call, catch, conflict_once, local, same, transaction
from world import Step

from rust.stage import RustWorld

Violation = Callable[[RustWorld], object]
VIOLATIONS: dict[str, Callable[[RustWorld], None]] = {}

# Each kind of violation has its own advice, which begins with these words.
_FAILED_CALL = "let the error through, or make the call"
_FAILED_WRITE = "let the error through, or use a savepoint"
_WRITES_TWICE, _PENDING = "a repeated request", "await it first"

_TAKE = ["add", "ann", -1]


def violation(reason: str, survivors: str = "") -> Callable[[Violation], None]:
    """The rollback's reason contains `reason`, and only the entries in `survivors` remain."""

    def check(play: Violation, world: RustWorld) -> None:
        play(world)
        same(_outcome(world), ("ROLLED_BACK", set(survivors.split()), 100))
        assert reason in world.reason(), world.reason()

    def add(play: Violation) -> None:
        VIOLATIONS[f"violations: {play.__name__}".replace("_", " ")] = partial(check, play)

    return add


def _outcome(world: RustWorld) -> tuple[str, set[str], int]:
    return world.ending(), world.entries(), int(world.servers.sql("SELECT balance FROM account"))


def _wait_for(world: RustWorld, work: Callable[[], object]) -> Step:
    """Unlike `meanwhile`, this is no call of the transaction, so it cannot be the violation."""
    return local(world.meanwhile(work))


@violation(_WRITES_TWICE)
def a_retry_beneath_the_strict_client_after_a_500(world: RustWorld) -> None:
    statuses = [200, 500]
    fail_once = local(call(world.peer.route(lambda headers, body: statuses.pop())))
    world.run(transaction(A, catch(["call_with_hidden_retry", world.own_url, [_TAKE, fail_once]])))


@violation(_WRITES_TWICE)
def a_retry_beneath_the_strict_client_after_a_timeout(world: RustWorld) -> None:
    is_first, has_ended = threading.Lock(), threading.Event()
    hang_once = _wait_for(world, lambda: is_first.acquire(blocking=False) and has_ended.wait())
    url = f"{world.own_url}/impatiently"
    world.run(transaction(A, catch(["call_with_hidden_retry", url, [_TAKE, hang_once]])))
    has_ended.set()


@violation(_FAILED_CALL)
def a_callee_that_is_down(world: RustWorld) -> None:
    world.run(transaction(A, catch(call(f"http://{world.servers.closed_address}/run", B))))


@violation(_FAILED_CALL)
def a_grpc_callee_that_is_down(world: RustWorld) -> None:
    world.run(transaction(A, catch(call(f"grpc://{world.servers.closed_address}", B))))


@violation("let the error through, or use propagation")
def a_caught_failure_of_an_inner_function(world: RustWorld) -> None:
    world.run(transaction(A, catch(transaction(B, FAIL))))


@violation(_PENDING)
def a_task_that_is_not_awaited(world: RustWorld) -> None:
    is_decided, has_ended = threading.Event(), threading.Event()
    task = [_wait_for(world, is_decided.wait), catch(B), _wait_for(world, has_ended.set)]
    world.run(transaction(A, ["spawn", task]))
    is_decided.set()
    until("the task", has_ended.is_set)


@violation(_PENDING)
def a_local_transaction_that_is_open_at_the_commit(world: RustWorld) -> None:
    world.run(transaction(A, ["pending", "b"]))


# The write is refused, and the function returns that error.
@violation("returned an error")
def a_local_transaction_that_began_before_the_global_one(world: RustWorld) -> None:
    def pay(headers: Mapping[str, str], body: bytes) -> int:
        return world.call(headers["x-accede-xid"], B).status

    world.post(f"/order?id=a&url={world.peer.route(pay)}")


@violation(_FAILED_WRITE)
def a_caught_failure_of_a_statement_on_the_pool(world: RustWorld) -> None:
    world.run(transaction(A, catch(["sql_on_pool", "UPDATE account SET balance = NULL"])))


@violation(_FAILED_WRITE)
def a_canceled_write(world: RustWorld) -> None:
    sql = world.servers.sql
    sql("BEGIN")
    try:
        sql("SELECT FROM account FOR UPDATE")
        waiters = partial(sql, "SELECT 1 FROM pg_locks WHERE NOT granted")
        is_blocked = _wait_for(world, lambda: until("the blocked write", waiters))
        world.run(transaction(A, ["race", [_TAKE], [is_blocked]]))
    finally:
        sql("ROLLBACK")


@violation("leave conflicts to `retry`")
def a_conflict_that_is_not_retried(world: RustWorld) -> None:
    world.run(transaction(A, catch(conflict_once(world))))


@violation("validate before you write")
def a_write_before_an_allowed_404(world: RustWorld) -> None:
    world.run(transaction(A, call(world.own_url, B, ["respond", 404])))


# `local` stands for a pool that requires no transaction. Nothing can undo that write.
@violation("add or upgrade Accede's layer", survivors="b")
def a_callee_without_a_layer(world: RustWorld) -> None:
    world.run(transaction(A, call(f"{world.own_url}/without-layer", local(B))))


def _a_forgotten_commit(world: RustWorld) -> None:
    write, miss = "INSERT INTO entry VALUES ('b')", "DELETE FROM entry WHERE id = 'nobody'"
    cases: list[tuple[list[Step], bool]] = [
        ([["abandon", [write]]], True),
        ([["abandon", [write, miss]]], True),
        ([["abandon", [write, miss]], B], False),
        ([["abandon", [write, miss]], ["sql", "SELECT 1"]], True),
        ([["abandon", [miss]]], False),
        ([["abandon", ["SAVEPOINT dry", write, "ROLLBACK TO dry"]]], False),
    ]
    for steps, is_refused in cases:
        world.reset()
        result = world.run(transaction(A, *steps))
        same((steps, result), (steps, [REQUESTED] if is_refused else []))


VIOLATIONS["violations: a forgotten commit"] = _a_forgotten_commit
