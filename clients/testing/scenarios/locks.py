"""Named locks: one holder at a time, and no commit of a holder that has lost its lock."""

from concurrent.futures import Future

from processes import until
from vocabulary import FAIL, A, catch, local, same, scenario, threads, transaction, unique
from world import Step, World


def _lock(
    name: str,
    *steps: Step,
    wait: float = 0,
    term: float = 30,
    shared: bool = False,
    permits: int = 0,
) -> Step:
    return [
        "lock",
        name,
        {"wait": wait, "term": term, "shared": shared, "permits": permits},
        list(steps),
    ]


def _errors(world: World, step: Step) -> list[str]:
    """The notes without the locks' tokens."""
    return [note for note in world.run(step) if not note.isdecimal()]


def _is_granted(world: World, step: Step) -> Step:
    return world.meanwhile(lambda: same(_errors(world, step), []))


def _is_busy(world: World, step: Step) -> Step:
    return world.meanwhile(lambda: same(_errors(world, step), ["LockTimeoutError"]))


def _revoke_first(world: World) -> Step:
    return world.meanwhile(lambda: world.decide_to_roll_back(world.first_lock()))


@scenario
def a_lock_excludes_others_until_it_ends_and_its_tokens_grow(world: World) -> None:
    name = unique()
    [first] = world.run(_lock(name, _is_busy(world, _lock(name))))
    second, error, third = world.run(catch(_lock(name, FAIL)), _lock(name))
    same((int(first) < int(second) < int(third), error), (True, "failed"))


@scenario
def a_shared_lock_admits_only_other_shared_holders(world: World) -> None:
    name = unique()
    others = _is_granted(world, _lock(name, shared=True)), _is_busy(world, _lock(name))
    same(_errors(world, _lock(name, *others, shared=True)), [])


@scenario
def permits_limit_the_holders(world: World) -> None:
    name = unique()
    third = _is_busy(world, _lock(name, permits=2))
    second = _is_granted(world, _lock(name, third, permits=2))
    same(_errors(world, _lock(name, second, permits=2)), [])


@scenario
def a_lock_is_renewed_while_another_waits_for_longer_than_its_term(world: World) -> None:
    name, waiters = unique(), list[Future[list[str]]]()

    def outlast_the_term() -> None:
        waiters.append(threads.submit(_errors, world, _lock(name, wait=60, term=4)))
        until("renewals", lambda: len(world.network.responses("Locks/Renew")) >= 4)
        assert not waiters[0].done()

    same(_errors(world, _lock(name, world.meanwhile(outlast_the_term), term=4)), [])
    same(waiters[0].result(), [])


@scenario
def a_transaction_cannot_commit_after_an_enclosing_lock_is_lost(world: World) -> None:
    name = unique()
    work = catch(transaction(A, _revoke_first(world)))
    errors = _errors(world, _lock(name, _lock(name, work)))
    same((errors, world.entries()), (["RolledBackError:LOCK_LOST", "LockLostError"], set()))


@scenario
def a_transaction_that_begins_after_its_lock_is_lost_writes_nothing(world: World) -> None:
    errors = _errors(world, _lock(unique(), _revoke_first(world), catch(transaction(A))))
    same((errors[-1], world.entries()), ("LockLostError", set()))


@scenario
def a_lock_whose_renewals_get_no_response_is_lost(world: World) -> None:
    name, successors = unique(), list[Future[list[str]]]()

    def take_over() -> None:
        successors.append(threads.submit(_errors, world, _lock(name, wait=60)))
        successors[0].result()

    world.network.lose_requests("Locks/Renew")
    holder = _lock(name, catch(world.meanwhile(take_over)), term=2)
    same(_errors(world, holder)[-1:], ["LockLostError"])
    # The loss can cancel the holder's call, while its successor still waits for the lock.
    # On a slow machine it can even come before that call, and then there is no successor.
    for successor in successors:
        same(successor.result(), [])


@scenario
def a_lock_inside_a_transaction_is_refused_except_in_local(world: World) -> None:
    same(world.send([transaction(_lock(unique()))]).status, 500)
    same(world.network.responses("Locks/Take"), [])
    same(_errors(world, transaction(local(_lock(unique())))), [])
