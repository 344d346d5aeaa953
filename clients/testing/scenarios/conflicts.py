"""Conflicts in a called service, after which the caller's `retries` runs the transaction again."""

from concurrent.futures import Future

from vocabulary import (
    FAIL,
    A,
    B,
    block,
    call,
    catch,
    conflict_once,
    retry,
    same,
    scenario,
    threads,
    transaction,
)
from world import Step, World

_READ, _ALLOWED, _BUSY = ["sql", "SELECT 1 FROM entry"], ["respond", 404], ["respond", 409]


def _with_retries(*steps: Step) -> Step:
    return block("transaction_with_retries", *steps)


def _runs(world: World, *steps: Step) -> int:
    """How often a transaction with retries runs these steps."""
    runs: list[None] = []
    world.run(_with_retries(world.meanwhile(lambda: runs.append(None)), *steps))
    return len(runs)


def _add(account: str, amount: int) -> Step:
    """Names no key, so that the statement locks its row before it waits for the row's owner."""
    where = f"concat(id, '') = '{account}'"
    return ["sql", f"UPDATE account SET balance = balance + {amount} WHERE {where}"]


def _balances(world: World) -> list[str]:
    return world.servers.sql("SELECT balance FROM account ORDER BY id").split()


@scenario
def a_conflict_in_a_called_service_is_retried(world: World) -> None:
    same(_runs(world, A, call(world.own_url, conflict_once(world), B)), 2)
    same(world.entries(), {"a", "b"})


@scenario
def a_conflict_after_a_write_two_hops_away_is_retried(world: World) -> None:
    same(_runs(world, A, call(world.own_url, call(world.own_url, B, conflict_once(world)))), 2)
    same(world.entries(), {"a", "b"})


@scenario
def a_conflict_is_retried_whatever_a_handler_makes_of_it(world: World) -> None:
    for handler in ([_BUSY], [_READ, FAIL], [_ALLOWED], []):
        same(_runs(world, call(world.own_url, catch(conflict_once(world)), *handler), FAIL), 2)


@scenario
def an_error_is_not_retried_if_the_called_service_has_overcome_its_conflict(world: World) -> None:
    same(_runs(world, call(world.own_url, retry(conflict_once(world)), FAIL)), 1)
    conflict = conflict_once(world)
    same(_runs(world, call(world.own_url, catch(conflict), conflict, B, FAIL)), 1)


@scenario
def retry_does_not_repeat_a_whole_transaction_that_has_written(world: World) -> None:
    result = world.run(retry(transaction(["add", "ann", 5]), conflict_once(world)))
    same((result, world.entries(), _balances(world)), (["40001"], set(), ["105"]))


@scenario
def retry_repeats_a_whole_transaction_that_has_only_read(world: World) -> None:
    same(world.run(retry(transaction(_READ), conflict_once(world))), [])


@scenario
def retry_repeats_a_whole_transaction_that_has_rolled_back(world: World) -> None:
    result = world.run(retry(catch(transaction(A, FAIL)), conflict_once(world)))
    same((result, world.entries()), (["failed", "failed"], set()))


@scenario
def a_caller_may_repeat_the_call_itself(world: World) -> None:
    def calls() -> tuple[Step, Step]:
        conflict = conflict_once(world)
        return call(world.own_url, catch(conflict), _ALLOWED), call(world.own_url, conflict, B)

    same(_runs(world, *calls(), FAIL), 1)
    same((_runs(world, *calls()), world.entries()), (1, {"b"}))


@scenario
def an_order_behind_one_that_rolls_back_commits(world: World) -> None:
    declined = world.begin()
    same(world.call(declined, _add("ann", -30)).status, 200)
    order = threads.submit(world.run, _with_retries(call(world.own_url, _add("ann", 50))))
    world.await_lock_wait()
    world.roll_back(declined)
    same((order.result(), _balances(world)), ([], ["150"]))


@scenario
def the_victim_of_opposite_lock_orders_is_retried(world: World) -> None:
    # With held sessions, either transaction may become the victim.
    if world.is_held:
        return

    def add(account: str, amount: int) -> Step:
        # Without a key, InnoDB would lock both rows. The transactions then wait in turns, and the
        # coordinator never sees their deadlock.
        return ["add", account, amount] if world.is_mysql else _add(account, amount)

    world.servers.sql("INSERT INTO account VALUES ('bob', 100)")
    other = world.begin()
    same(world.call(other, add("ann", 1)).status, 200)
    crossing: list[Future[None]] = []

    def finish_other() -> None:
        same(world.call(other, retry(add("bob", 1))).status, 200)
        world.commit(other)

    def cross_once() -> None:
        if not crossing:
            crossing.append(threads.submit(finish_other))
            world.await_lock_wait()

    # The second run lets the other transaction finish, or they could deadlock again.
    await_other = world.meanwhile(lambda: [it.result() for it in crossing])
    steps = add("bob", 10), world.meanwhile(cross_once), call(world.own_url, add("ann", 10))
    same((world.run(_with_retries(await_other, *steps)), _balances(world)), ([], ["111", "111"]))
