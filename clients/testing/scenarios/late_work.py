"""Tasks that outlive their request or their block."""

import json
import queue
import threading
from collections.abc import Mapping

import web
from processes import until
from vocabulary import FAIL, REQUESTED, A, B, call, local, same, scenario, transaction
from world import Step, World

_COUNT_A: Step = ["count", "a"]
_REFUSED = ("0A000", "25006")
_MORE_THAN_A_POOL = 20


class LateWork:
    """Has a step whose tasks run their own steps only once the runner has released them."""

    def __init__(self, world: World, *steps: Step) -> None:
        self._world = world
        self._is_released = threading.Event()
        self._results: queue.Queue[list[str]] = queue.Queue()
        self.step: Step = ["later", world.peer.route(self._handle), list(steps)]

    def _handle(self, headers: Mapping[str, str], body: bytes) -> int:
        if json.loads(body):
            self._results.put(web.Response(200, body).result())
        else:
            self._is_released.wait(60)
        return 200

    def release(self) -> None:
        self._is_released.set()

    def release_before_decision(self) -> None:
        """Returns once the service has been told that the transaction is undecided."""
        self.release()
        network = self._world.network
        until("a question about the outcome", lambda: network.responses("Transactions/GetOutcome"))
        assert self._results.empty(), "the task has not waited for the decision"

    def result(self) -> list[str]:
        self.release()
        return self._results.get(timeout=60)


def _undecided(world: World, late: LateWork) -> str:
    """Sends a request that writes `a` and leaves the task behind. Returns its XID."""
    xid = world.begin()
    same(world.call(xid, A, late.step).result(), [])
    late.release_before_decision()
    return xid


def _check_refused_and_logged(world: World, result: list[str], xid: str) -> None:
    assert result[-1] in _REFUSED, result

    def is_logged() -> bool:
        lines = "".join(world.servers.service_logs().values()).splitlines()
        return any(xid in line and "outlived" in line for line in lines)

    until("the refusal in the service's log", is_logged)


@scenario
def that_of_an_ordinary_request_stays_ordinary(world: World) -> None:
    late = LateWork(world, _COUNT_A, B, call(world.own_url, ["write", "c"]))
    same(world.run(A, late.step), [])
    same(late.result(), ["1"])
    same(world.entries(), {"a", "b", "c"})


@scenario
def it_waits_for_the_commit_and_sees_its_requests_rows(world: World) -> None:
    late = LateWork(world, _COUNT_A, B, ["publish", "late"])
    world.commit(_undecided(world, late))
    same(late.result(), ["1"])
    same(world.entries(), {"a", "b"})
    until("the message", lambda: "late" in world.messages)


@scenario
def it_can_only_read_after_a_rollback(world: World) -> None:
    late = LateWork(world, _COUNT_A, B)
    xid = _undecided(world, late)
    world.roll_back(xid)
    result = late.result()
    same(result[0], "0")
    _check_refused_and_logged(world, result, xid)
    same(world.entries(), set())


@scenario
def its_call_is_ordinary_after_a_commit(world: World) -> None:
    late = LateWork(world, call(world.own_url, _COUNT_A, B))
    world.commit(_undecided(world, late))
    late.result()
    same(world.entries(), {"a", "b"})


@scenario
def its_call_is_not_sent_after_a_rollback(world: World) -> None:
    late = LateWork(world, call(world.own_url, local(B)))
    world.roll_back(_undecided(world, late))
    same(late.result(), ["failed"])
    same(world.entries(), set())


@scenario
def its_transaction_begins_after_the_decision(world: World) -> None:
    late = LateWork(world, transaction(_COUNT_A, B))
    world.commit(_undecided(world, late))
    same(late.result(), ["1"])
    same(world.entries(), {"a", "b"})


@scenario
def it_does_not_wait_inside_local(world: World) -> None:
    late, xid = LateWork(world, local(B)), world.begin()
    same(world.call(xid, A, late.step).result(), [])
    same(late.result(), [])
    world.roll_back(xid)
    same(world.entries(), {"b"})


@scenario
def it_leaves_the_pool_to_its_transaction(world: World) -> None:
    late, xid = LateWork(world, _COUNT_A), world.begin()
    same(world.call(xid, *[late.step] * _MORE_THAN_A_POOL).result(), [])
    late.release_before_decision()
    same(world.run(["count", "b"]), ["0"])
    same(world.call(xid, A).result(), [])
    world.commit(xid)
    same([late.result() for _ in range(_MORE_THAN_A_POOL)], [["1"]] * _MORE_THAN_A_POOL)


@scenario
def it_can_only_read_if_the_outcome_cannot_be_learned(world: World) -> None:
    late, xid = LateWork(world, ["count", "b"], B), world.begin()
    same(world.call(xid, A, late.step).result(), [])
    world.network.refuse("Transactions/GetOutcome")
    result = late.result()
    world.roll_back(xid)
    same(result[0], "0")
    _check_refused_and_logged(world, result, xid)


@scenario
def that_of_a_transaction_follows_its_outcome(world: World) -> None:
    committed, undone = LateWork(world, _COUNT_A, B), LateWork(world, ["write", "c"])
    same(world.run(transaction(A, committed.step)), [])
    same(world.run(transaction(undone.step, FAIL)), ["failed"])
    same(committed.result(), ["1"])
    assert undone.result()[-1] in _REFUSED
    same(world.entries(), {"a", "b"})


@scenario
def a_task_that_is_awaited_after_its_block_is_undone(world: World) -> None:
    for step in (A, transaction(A)):
        xid = world.begin()
        result = world.run(["after_block", xid, [step]])
        # The work is refused, unless the language's block has no end.
        assert not result or result[0] in (*_REFUSED, REQUESTED), result
        world.roll_back(xid)
        same(world.entries(), set())
