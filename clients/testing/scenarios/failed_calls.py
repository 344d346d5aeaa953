"""Calls and writes that fail, and whose errors somebody hides."""

from collections.abc import Mapping

import web
from vocabulary import (
    FAIL,
    REQUESTED,
    A,
    B,
    block,
    call,
    catch,
    conflict_once,
    local,
    retry,
    same,
    scenario,
    transaction,
)
from world import Step, World

_UNAVAILABLE, _NOT_FOUND = ["respond", 503], ["respond", 404]


def retried(world: World, *first_attempt: Step) -> tuple[str, set[str]]:
    """Calls through a transport that hides a 5xx, and whose second attempt writes `b`."""

    def transport(headers: Mapping[str, str], body: bytes) -> int:
        xid = headers["x-accede-xid"]
        status = world.call(xid, *first_attempt).status
        return status if status < 500 else world.call(xid, B).status

    world.run(transaction(call(world.peer.route(transport))))
    return world.ending(), world.entries()


@scenario
def a_5xx_after_a_write_rolls_back_beneath_a_retrying_transport(world: World) -> None:
    writes: list[Step] = [
        A,
        # The proxy for MySQL refuses a function that writes.
        ["sql", "INSERT INTO entry VALUES ('a')" if world.is_mysql else "SELECT add_entry('a')"],
        ["publish", "a"],
        ["act", "pay", 1],
        ["after_commit", "a"],
        call(world.own_url, A),
    ]
    for write in writes:
        same((write, retried(world, write, _UNAVAILABLE)), (write, ("ROLLED_BACK", set())))


@scenario
def a_5xx_without_a_write_can_be_retried(world: World) -> None:
    read, miss = ["count", "a"], ["add", "nobody", 1]
    attempt = read, miss, call(world.own_url, read), local(A), FAIL
    same(retried(world, *attempt), ("COMMITTED", {"a", "b"}))


@scenario
def a_request_that_is_safe_to_repeat_can_be_retried_after_its_write(world: World) -> None:
    same(retried(world, ["safe_to_repeat"], A, _UNAVAILABLE), ("COMMITTED", {"a", "b"}))


@scenario
def a_request_that_is_safe_to_repeat_can_still_ask_for_a_rollback(world: World) -> None:
    attempt = ["safe_to_repeat"], A, ["roll_back_only"], _UNAVAILABLE
    same(retried(world, *attempt), ("ROLLED_BACK", set()))


@scenario
def a_write_of_an_earlier_call_does_not_count(world: World) -> None:
    missing = call(world.own_url, ["count", "b"], _NOT_FOUND)
    same(world.run(transaction(A, call(world.own_url, B), missing)), [])


@scenario
def a_5xx_after_a_write_becomes_424_unless_the_coordinator_knows(world: World) -> None:
    for status in (503, 424):
        xid = world.begin()
        response = world.call(xid, A, _UNAVAILABLE)
        world.roll_back(xid)
        same((response.status, response.header("x-accede-rollback-only")), (status, "1"))
        assert b'"notes"' in response.body, response
        world.network.refuse("Transactions/RollBack")


def _is_checked(world: World, step: Step) -> None:
    same(world.run(transaction(A, ["count", "a"], catch(step)))[0], "1")
    same(world.ending(), "ROLLED_BACK")


@scenario
def an_allowed_status_after_a_write_is_checked(world: World) -> None:
    _is_checked(world, call(world.own_url, B, _NOT_FOUND))


@scenario
def the_caller_checks_an_allowed_status_too(world: World) -> None:
    response = web.Response(404, b"", headers={"x-accede-written": "1"})
    _is_checked(world, call(world.peer.route(lambda headers, body: response)))


@scenario
def a_success_that_does_not_confirm_the_xid_is_checked(world: World) -> None:
    _is_checked(world, call(world.peer.route(lambda headers, body: web.Response(200, b""))))


@scenario
def a_caught_failure_of_a_write_is_checked(world: World) -> None:
    _is_checked(world, ["sql", "INSERT INTO account VALUES ('bob', NULL)"])


@scenario
def a_caught_conflict_that_is_not_retried_is_checked(world: World) -> None:
    _is_checked(world, conflict_once(world))


def _take_with_conflict(world: World) -> Step:
    conflict_once(world)
    works = "conflict_once() = 0" if world.is_mysql else "conflict_once()::text = ''"
    return ["sql", f"UPDATE account SET balance = balance - 1 WHERE id = 'ann' AND {works}"]


@scenario
def a_later_write_to_another_table_does_not_repeat_a_conflict(world: World) -> None:
    for conflict in (_take_with_conflict, conflict_once):
        world.run(transaction(catch(conflict(world)), A))
        same((world.ending(), world.entries()), ("ROLLED_BACK", set()))


@scenario
def a_swallowed_conflict_makes_the_transaction_retryable(world: World) -> None:
    steps = catch(_take_with_conflict(world)), A
    same(world.run(block("transaction_with_retries", *steps)), ["40001"])
    same((world.entries(), world.servers.sql("SELECT balance FROM account")), ({"a"}, "99"))


@scenario
def a_retry_by_hand_may_write_again_or_find_nothing_to_write(world: World) -> None:
    for name, repeat in (("a", ["add", "ann", -1]), ("b", ["sql", "SELECT 1 FROM account"])):
        steps = catch(_take_with_conflict(world)), repeat, ["write", name]
        same(world.run(transaction(*steps)), ["40001"])
    same(world.entries(), {"a", "b"})


@scenario
def a_conflict_may_be_retried_by_hand(world: World) -> None:
    conflict = conflict_once(world)
    same(world.run(transaction(catch(conflict), conflict)), ["40001"])


@scenario
def a_caught_failure_of_a_local_commit_prevents_the_global_one(world: World) -> None:
    xid = world.begin()
    world.post("/take?id=bad", xid)
    same(world.ending(xid), "ROLLED_BACK")


@scenario
def a_caught_duplicate_key_is_harmless(world: World) -> None:
    duplicate = ["sql", "INSERT INTO account VALUES ('ann', 0)"]
    same(world.run(transaction(catch(duplicate), A)), ["23000" if world.is_mysql else "23505"])
    same(world.entries(), {"a"})


@scenario
def retry_does_not_repeat_a_committed_write(world: World) -> None:
    attempt = ["add", "ann", 5], conflict_once(world)
    world.run(transaction(catch(retry(*attempt))))
    same(world.ending(), "ROLLED_BACK")


@scenario
def retry_does_not_repeat_a_call_that_may_have_written(world: World) -> None:
    calls: list[str] = []
    attempt = world.meanwhile(lambda: calls.append("called")), conflict_once(world)
    same((world.run(transaction(catch(retry(*attempt))))[-1], calls), (REQUESTED, ["called"]))
