"""A local transaction around a global one, or around a commit hook."""

from vocabulary import (
    FAIL,
    REQUESTED,
    A,
    B,
    atomic,
    call,
    catch,
    local,
    same,
    scenario,
    transaction,
)
from world import World

_READ, _HOOK = ["count", "a"], ["after_commit", "hook"]


@scenario
def a_transaction_does_not_commit_beside_an_older_write(world: World) -> None:
    same(world.run(atomic(A, transaction(call(world.own_url, B)), FAIL)), [REQUESTED])
    same(world.entries(), set())


@scenario
def a_transaction_commits_beside_an_older_read(world: World) -> None:
    same(world.run(atomic(_READ, transaction(call(world.own_url, B)))), ["0"])
    same(world.entries(), {"b"})


@scenario
def a_transaction_that_only_reads_commits_beside_an_older_write(world: World) -> None:
    same(world.run(atomic(A, transaction(call(world.own_url, ["count", "b"])))), [])
    same(world.entries(), {"a"})


@scenario
def a_transaction_commits_beside_a_job_that_is_claimed_in_local(world: World) -> None:
    same(world.run(local(atomic(A, transaction(call(world.own_url, B))))), [])
    same(world.entries(), {"a", "b"})


@scenario
def a_transaction_commits_beside_the_write_of_another_request(world: World) -> None:
    results: list[list[str]] = []
    other = world.meanwhile(lambda: results.append(world.run(transaction(B))))
    same((world.run(atomic(A, other)), results, world.entries()), ([], [[]], {"a", "b"}))


@scenario
def a_hook_ends_with_its_local_transaction(world: World) -> None:
    gift = atomic(catch(atomic(B, _HOOK, FAIL)), A)
    # Hooks run in order, so the last one shows that the others have had their turn.
    same(world.run(transaction(gift, ["after_commit", "last"])), ["failed"])
    world.await_entry("last")
    same(world.entries(), {"a", "last"})


@scenario
def a_hook_outlasts_a_savepoint_that_is_released_or_set_after_it(world: World) -> None:
    gift = atomic(atomic(A, _HOOK), catch(atomic(B, FAIL)))
    same(world.run(transaction(gift)), ["failed"])
    world.await_entry("hook")
    same(world.entries(), {"a", "hook"})


@scenario
def a_hook_follows_its_local_transaction_without_an_xid(world: World) -> None:
    same(world.run(atomic(A, ["after_commit", "lost"], FAIL)), ["failed"])
    same(world.run(atomic(B, _HOOK, ["count", "hook"])), ["0"])
    world.await_entry("hook")
    same(world.entries(), {"b", "hook"})


@scenario
def a_hook_does_not_depend_on_a_local_transaction_that_has_only_read(world: World) -> None:
    same(world.run(transaction(catch(atomic(_READ, _HOOK, FAIL)))), ["0", "failed"])
    world.await_entry("hook")
