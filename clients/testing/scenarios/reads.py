"""Which reads wait for the undecided writer of their row. These need held mode."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from vocabulary import book, call, local, saga, same, scenario, threads, transaction
from world import Step, World

PAY: Step = ["add", "ann", -30]
BALANCE: Step = ["balance"]
_MORE_THAN_A_POOL = 20


def _get(world: World, *steps: Step) -> list[str]:
    return world.get({}, *steps).result()


@contextmanager
def _undecided_payment(world: World) -> Iterator[None]:
    xid = world.begin()
    try:
        same(world.call(xid, PAY).status, 200)
        yield
    finally:
        world.commit(xid)


def _after_waiting(world: World, *requests: Callable[[], list[str]]) -> list[str]:
    """Sends the requests in turn, commits a payment once one waits, and returns their notes."""
    with _undecided_payment(world):
        notes = threads.submit(lambda: [note for request in requests for note in request()])
        world.await_lock_wait()
    return notes.result()


@scenario
def an_ordinary_post_waits(world: World) -> None:
    same(_after_waiting(world, lambda: world.run(BALANCE)), ["70"])


@scenario
def a_transaction_waits(world: World) -> None:
    same(_after_waiting(world, lambda: world.run(transaction(BALANCE))), ["70"])


@scenario
def a_get_does_not_wait_even_after_it_has_used_an_xid(world: World) -> None:
    with _undecided_payment(world):
        same(_get(world, BALANCE, transaction(["count", "a"]), BALANCE), ["100", "0", "100"])


@scenario
def an_explicit_local_waits_in_a_get(world: World) -> None:
    same(_after_waiting(world, lambda: _get(world, BALANCE, local(BALANCE))), ["100", "70"])


@scenario
def a_post_waits_on_a_connection_that_a_get_has_used(world: World) -> None:
    # Some pools hand out their connections in turn.
    reads = [BALANCE] * _MORE_THAN_A_POOL
    notes = _after_waiting(world, lambda: _get(world, *reads), lambda: world.run(BALANCE))
    same(notes[-2:], ["100", "70"])


@scenario
def local_does_not_wait_for_its_own_transaction(world: World) -> None:
    read = local(BALANCE, local(BALANCE))
    same(world.run(transaction(PAY, read, call(world.own_url, read))), ["100", "100"])


@scenario
def an_action_and_a_saga_step_do_not_wait_for_their_own_transaction(world: World) -> None:
    steps = PAY, ["act", "book", "balance"], saga(book("balance"))
    same(world.run(transaction(*steps)), ["100", "100"])
