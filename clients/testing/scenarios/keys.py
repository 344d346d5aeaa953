"""Idempotency keys: a duplicate gets the first result, and runs nothing."""

import hashlib
import json
import uuid
from concurrent.futures import Future

from vocabulary import FAIL, REQUESTED, A, B, keyed, same, scenario, threads, transaction, unique
from world import Step, World


def _duplicate(key: str) -> Step:
    return keyed(key, B, result="second")


def _forget_keys(world: World) -> None:
    """From now on, the coordinator has forgotten each key by the time of its next claim."""
    world.network.interferences["Keys/Claim"] = lambda request, forward: forward(
        {**request, "key": unique()}
    )


def _repeat(world: World) -> None:
    key = unique()
    same(world.run(keyed(key, A), _duplicate(key)), ["first", "first"])
    same(world.run(keyed(key, B, request="coffee")), ["KeyReusedError"])
    same(world.entries(), {"a"})


@scenario
def a_duplicate_gets_the_first_result(world: World) -> None:
    _repeat(world)


@scenario
def the_database_remembers_what_the_coordinator_has_forgotten(world: World) -> None:
    _forget_keys(world)
    _repeat(world)


@scenario
def lost_responses_run_the_request_once(world: World) -> None:
    world.network.lose_next_response("Keys/Claim")
    world.network.lose_next_response("Keys/Commit")
    _repeat(world)


@scenario
def every_package_reads_the_same_stored_key(world: World) -> None:
    key = unique()
    id_ = hashlib.sha256(f"accede-key\0scenario\0{key}".encode()).hexdigest()[:32]
    content = int.from_bytes(hashlib.sha256(b'{"a":1,"b":"<"}').digest()[:8], "big")
    answer = json.dumps({"content": str(content), "result": "stored"})
    values = f"'{uuid.UUID(id_)}', '{answer}'"
    world.servers.sql(f"INSERT INTO accede_answer (message_id, answer) VALUES ({values})")
    same(world.run(keyed(key, FAIL, request={"b": "<", "a": 1})), ["stored"])


def _overtake(world: World) -> list[str]:
    """Sends a duplicate while the first request runs. Returns its result, and then the first's."""
    key, results = unique(), list[str]()
    overtake = world.meanwhile(lambda: results.extend(world.run(_duplicate(key))))
    first = world.run(keyed(key, A, overtake))
    return results + first


@scenario
def a_duplicate_of_a_running_request_is_in_progress(world: World) -> None:
    same((_overtake(world), world.entries()), (["InProgressError", "first"], {"a"}))


@scenario
def a_duplicate_that_only_the_database_notices_rolls_back(world: World) -> None:
    _forget_keys(world)
    same((_overtake(world), world.entries()), (["second", "InProgressError"], {"b"}))


@scenario
def a_rollback_frees_the_key(world: World) -> None:
    key = unique()
    for step, error in (
        (FAIL, "failed"),
        (["roll_back_only"], REQUESTED),
        (["pending", "a"], REQUESTED),
    ):
        same(world.run(keyed(key, step)), [error])
        same(world.ending(), "ROLLED_BACK")
    same((world.run(_duplicate(key)), world.entries()), (["second"], {"b"}))


@scenario
def a_result_that_is_too_large_rolls_back(world: World) -> None:
    same(world.send([keyed(unique(), A, result="x" * 70_000)]).status, 500)
    same((world.ending(), world.entries()), ("ROLLED_BACK", set()))


@scenario
def a_key_that_is_too_long_or_cannot_be_claimed_runs_nothing(world: World) -> None:
    same(len(world.run(keyed("k" * 256, ["count", "a"]))), 1)
    world.network.refuse("Keys/Claim")
    same(world.run(keyed(unique(), ["count", "a"])), ["BeginError"])


@scenario
def a_joined_key_follows_the_outer_transaction(world: World) -> None:
    key = unique()
    same(world.run(transaction(keyed(key, A), FAIL)), ["first", "failed"])
    same(world.run(transaction(_duplicate(key)), transaction(keyed(key, A))), ["second", "second"])
    same((world.network.responses("Keys/Claim"), world.entries()), ([], {"b"}))


@scenario
def a_joined_duplicate_never_gets_a_result_that_is_then_undone(world: World) -> None:
    key, xid = unique(), world.begin()
    same(world.call(xid, keyed(key, A)).result(), ["first"])
    duplicate: Future[list[str]] = threads.submit(world.run, transaction(_duplicate(key)))
    world.await_lock_wait()
    world.roll_back(xid)
    same((duplicate.result(), world.entries()), (["second"], {"b"}))
