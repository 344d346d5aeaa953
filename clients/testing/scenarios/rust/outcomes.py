"""Replaces the shared scenarios that Rust ends safely in another way, or reaches in another way."""

import json
import threading
from collections.abc import Callable

import failed_calls
import rush
import table
from processes import until
from provider import Event
from vocabulary import (
    FAIL,
    REQUESTED,
    A,
    B,
    book,
    call,
    catch,
    conflict_once,
    keyed,
    retry,
    saga,
    same,
    transaction,
    unique,
)
from world import Step, World

INSTEAD: dict[str, Callable[[World], None]] = {}

_PAY, _UNAVAILABLE = ["act", "pay", 1], ["respond", 503]
_STEP_FAILED = "RolledBackError:STEP_FAILED"
# The arguments of an action have 64 KiB, with their version.
_MAX_INPUT = 65_536 - len('{"version":1,"arguments":""}')


def instead_of(name: str) -> Callable[[Callable[[World], None]], None]:
    return lambda play: INSTEAD.update({name: play})


@instead_of("table: a commit hook outside a transaction runs at once")
def a_hook_outside_a_transaction_is_refused(world: World) -> None:
    same((world.run(["after_commit", "a"]), world.entries()), (["failed"], set()))


@instead_of("table: a called service runs its hooks after the decision")
def a_hook_in_a_called_service_is_refused(world: World) -> None:
    xid = world.begin()
    same(world.call(xid, ["after_commit", "a"]).result(), ["failed"])
    world.commit(xid)
    same(world.entries(), set())


@instead_of("table: a transaction and a hook outlast the leader")
def the_owners_hook_outlasts_the_leader(world: World) -> None:
    kill = world.meanwhile(world.servers.kill_leader)
    same(world.run(transaction(A, call(world.own_url, B), ["after_commit", "c"], kill)), [])
    same(world.run(transaction(retry(["write", "d"]), FAIL)), ["failed"])
    same(world.entries(), {"a", "b", "c"})


@instead_of("table: a short stream is held until it has written")
def a_short_stream_cannot_write_either(world: World) -> None:
    xid = world.begin()
    assert not world.post("/stream?id=a&bytes=1000", xid).is_complete
    world.commit(xid)
    same(world.entries(), set())


@instead_of("table: an ordinary write does not make a rollback stuck")
def the_pool_repeats_an_ordinary_statement_by_itself(world: World) -> None:
    same(table.top_up_beside_a_rollback(world, ["add", "ann", 50]), ["150"])


# Weaker than the original. Orders that wait for a row can take all of the pool's connections, and
# a request without an XID then waits until that row's holder is decided.
@instead_of("a rush with keys goes through")
def a_rush_with_keys_goes_through_but_may_delay_ordinary_requests(world: World) -> None:
    is_first = threading.Lock()
    pay = world.meanwhile(lambda: world.await_lock_wait() if is_first.acquire(False) else None)

    def place(number: int) -> None:
        take, save = retry(["add", "ann", -1]), ["write", str(number)]
        same(world.run(keyed(unique(), take, pay, save)), ["first"])

    rush.place_all(world, 20, place)


def _send(world: World, topic: str, body: object, id_: str) -> None:
    """A subscriber gets its messages from the coordinator, so this goes through the outbox."""
    world.servers.sql(
        "INSERT INTO accede_outbox (message_id, topic, ordering_key, body)"
        f" VALUES ('{id_}', '{topic}', 'runner', '{json.dumps(body)}')"
    )


@instead_of("table: a message takes effect once outside a transaction")
def a_message_that_is_relayed_twice_takes_effect_once(world: World) -> None:
    message = unique()
    _send(world, "entry.wanted", "a", message)
    world.await_entry("a")
    until("an empty outbox", lambda: not world.servers.sql("SELECT id FROM accede_outbox"))
    _send(world, "entry.wanted", "b", message)
    _send(world, "entry.wanted", "c", unique())
    world.await_entry("c")
    same(world.entries(), {"a", "c"})


@instead_of("table: a repeated message is handled if its first transaction rolls back")
def a_message_is_delivered_again_after_a_rollback(world: World) -> None:
    statuses = [200, 500]
    fail_once = call(world.peer.route(lambda headers, body: statuses.pop()))
    _send(world, "steps.wanted", [A, fail_once], unique())
    same(until("the second delivery", world.provider.handlers), ["received"])
    same((statuses, world.entries()), ([], {"a"}))


@instead_of("table: a repeated message is a duplicate if its first transaction commits")
def a_message_that_is_delivered_again_after_a_commit_is_a_duplicate(world: World) -> None:
    world.provider.reactions["received"] = lambda event: 500
    _send(world, "steps.wanted", [A], unique())
    until("the second delivery", lambda: len(world.provider.events) > 1)
    same((world.provider.handlers(), world.entries()), (["received", "duplicate"], {"a"}))


@instead_of("failed calls: a 5xx after a write rolls back beneath a retrying transport")
def a_5xx_after_any_write_but_a_hook_rolls_back(world: World) -> None:
    function = ["sql", "SELECT add_entry('a')"]
    writes: list[Step] = [A, function, ["publish", "a"], _PAY, call(world.own_url, A)]
    for write in writes:
        outcome = failed_calls.retried(world, write, _UNAVAILABLE)
        same((write, outcome), (write, ("ROLLED_BACK", set())))


@instead_of("failed calls: a 5xx after a write becomes 424 unless the coordinator knows")
def a_5xx_after_a_write_always_becomes_424(world: World) -> None:
    xid = world.begin()
    response = world.call(xid, A, _UNAVAILABLE)
    same((response.status, response.header("x-accede-rollback-only")), (424, "1"))
    same((world.ending(xid), world.entries()), ("ROLLED_BACK", set()))


# Nothing was written, so the callee leaves the rollback to its caller, which may also try again.
@instead_of("failed calls: a caught failure of a local commit prevents the global one")
def a_failed_local_commit_is_reported_to_the_caller(world: World) -> None:
    bad, xid = ["write", "bad"], world.begin()
    response = world.call(xid, catch(bad))
    world.roll_back(xid)
    same((response.status, response.header("x-accede-rollback-only")), (424, "1"))
    same(world.run(transaction(A, catch(bad))), ["23514", REQUESTED])
    same(world.entries(), set())


@instead_of("actions: a commit confirms with the same key input and result")
def a_confirm_gets_the_key_and_the_input_but_no_result(world: World) -> None:
    value = {"z": [1, 0.1 + 0.2, None], "a": "\0\u4e16\U0001f600"}
    same(world.run(transaction(["act", "pay", value])), ["done"])
    world.ending()
    run, confirm = world.provider.events
    same((run.input, confirm), (value, Event("confirm", run.key, value, None, {})))


@instead_of("actions: a rollback cancels in reverse order and undoes the rows")
def a_rollback_cancels_in_any_order(world: World) -> None:
    world.run(transaction(_PAY, A, ["act", "book", 2], ["act", "pay", 3], FAIL))
    same((world.ending(), world.entries()), ("ROLLED_BACK", set()))
    same(sorted(world.provider.cancels()), [(1, None), (2, None), (3, None)])
    same(len({event.key for event in world.provider.events}), 3)


@instead_of("actions: input and result arrive up to their limits")
def input_arrives_up_to_its_limit_and_a_result_has_none(world: World) -> None:
    world.provider.reactions["run"] = lambda event: "y" * 70_000
    [result] = world.run(transaction(["act", "pay", "x" * _MAX_INPUT]))
    same(world.ending(), "COMMITTED")
    same((len(world.provider.events[1].input), len(result)), (_MAX_INPUT, 70_000))


@instead_of("actions: input or result beyond its limit rolls back")
def input_beyond_its_limit_rolls_back(world: World) -> None:
    too_large = ["act", "pay", "x" * (_MAX_INPUT + 1)]
    same(world.run(transaction(catch(too_large))), ["ActionError", REQUESTED])
    same((world.ending(), world.provider.events), ("ROLLED_BACK", []))


@instead_of("actions: an action that the coordinator refuses does not run")
def an_action_of_a_transaction_that_has_rolled_back_does_not_run(world: World) -> None:
    xid = world.begin()
    world.roll_back(xid)
    same((world.call(xid, _PAY).status >= 400, world.provider.events), (True, []))


@instead_of("actions: a cancel does not overtake a slow run")
def a_cancel_reaches_a_try_that_is_still_running(world: World) -> None:
    def run(event: Event) -> int:
        world.decide_to_roll_back(event.xid)
        until("the cancel", world.provider.cancels)
        return 410

    world.provider.reactions["run"] = run
    same(world.run(transaction(_PAY)), ["failed"])
    same((world.ending(), world.provider.handlers()), ("ROLLED_BACK", ["cancel", "run"]))


@instead_of("actions: retry repeats a whole transaction only if its action is canceled")
def only_the_attribute_repeats_a_whole_transaction(world: World) -> None:
    same(world.run(retry(transaction(_PAY), conflict_once(world))), ["done", "40001"])
    same((world.ending(), world.provider.handlers()), ("COMMITTED", ["run", "confirm"]))
    world.provider.reset()
    same(world.run(["transaction_with_retries", [_PAY, conflict_once(world)]]), ["done", "done"])
    same(world.ending(), "COMMITTED")
    same(world.provider.handlers(), ["run", "cancel", "run", "confirm"])


# A function that joins a transaction claims no key, so only the database knows of that key.
@instead_of("keys: the database remembers what the coordinator has forgotten")
def the_database_remembers_what_the_coordinator_never_knew(world: World) -> None:
    key = unique()
    same(world.run(transaction(keyed(key, A))), ["first"])
    same(world.run(keyed(key, B, request="coffee")), ["KeyReusedError"])
    same((world.run(keyed(key, B, result="second")), world.entries()), (["first"], {"a"}))


@instead_of("keys: a duplicate that only the database notices rolls back")
def a_joined_key_that_is_overtaken_rolls_back(world: World) -> None:
    key, results = unique(), list[str]()
    overtake = world.meanwhile(lambda: results.extend(world.run(keyed(key, B, result="second"))))
    first = world.run(transaction(keyed(key, A, overtake)))
    same((results, first, world.entries()), (["second"], ["InProgressError"], {"b"}))


@instead_of("keys: a key that is too long or cannot be claimed runs nothing")
def a_key_that_is_too_long_runs_nothing(world: World) -> None:
    same(world.run(keyed("k" * 256, ["count", "a"])), ["failed"])


# A step has a fence row, so a step that has failed needs no compensation.
@instead_of("sagas: a refused step cancels the saga in reverse order")
def a_refused_step_cancels_the_earlier_ones_in_reverse_order(world: World) -> None:
    world.provider.reactions["run"] = lambda event: 410 if event.input == "mail" else "done"
    same(world.run(saga(book("car"), book("room"), book("mail"))), [_STEP_FAILED])
    same(world.ending(), "ROLLED_BACK")
    same(world.provider.cancels(), [("room", "done"), ("car", "done")])


@instead_of("sagas: a failing step is canceled after its attempts or retried forward")
def a_failing_step_ends_the_saga_after_its_attempts_or_is_retried_forward(world: World) -> None:
    world.provider.reactions["run"] = lambda it: "done" if it in world.provider.events else 500
    same(world.run(saga(book("car", attempts=1))), [_STEP_FAILED])
    same(world.ending(), "ROLLED_BACK")
    same(world.run(saga(book("car", forward=True))), ["done"])
    same(world.provider.handlers(), ["run", "run", "run"])


@instead_of("sagas: a saga inside a transaction follows its decision")
def a_saga_follows_the_transaction_that_it_is_given(world: World) -> None:
    same(world.run(["saga_in", [book("car")], False]), ["done"])
    same((world.ending(), world.provider.handlers()), ("ROLLED_BACK", ["run", "cancel"]))


@instead_of("sagas: a failed saga prevents the commit even if its error is caught")
def a_failed_saga_prevents_the_commit_of_the_transaction_that_it_is_given(world: World) -> None:
    world.provider.reactions["run"] = lambda event: 410
    same(world.run(["saga_in", [book("car")], True]), [_STEP_FAILED, _STEP_FAILED])
    same(world.ending(), "ROLLED_BACK")
