"""Calls through a client that is not hooked, and so sends no XID."""

from collections.abc import Mapping

from vocabulary import FAIL, REQUESTED, A, B, call, catch, local, same, scenario, transaction
from world import Step, World

_LOST = {"x-accede-context": "none"}


def _plain(url: str, *steps: Step) -> Step:
    return ["plain", url, list(steps)]


@scenario
def a_called_service_marks_the_refused_write_of_a_call_without_its_xid(world: World) -> None:
    cases: list[tuple[Step, str | None]] = [(B, "1"), (catch(B), "1"), (["count", "b"], None)]
    for step, mark in cases:
        same((step, world.send([step], _LOST).header("x-accede-rollback-only")), (step, mark))
    same(world.entries(), set())


@scenario
def a_caller_leaves_no_write_behind(world: World) -> None:
    same(world.run(transaction(A, _plain(world.callee_url, B), FAIL)), ["failed"])
    same(world.entries(), set())


@scenario
def a_caller_does_not_commit_without_the_refused_write(world: World) -> None:
    url = world.callee_url
    for steps in ([B], [catch(B)], [_plain(url, B)], [catch(call(url, B))]):
        same((steps, world.run(transaction(A, _plain(url, *steps)))), (steps, [REQUESTED]))
        same(world.entries(), set())


@scenario
def a_caller_may_read_and_may_write_in_local(world: World) -> None:
    url = world.callee_url
    same(world.run(transaction(A, _plain(url, ["count", "a"]), local(_plain(url, B)))), [])
    same(world.run(_plain(url, ["write", "c"])), [])
    same(world.entries(), {"a", "b", "c"})


@scenario
def a_caller_sends_other_companies_no_xid(world: World) -> None:
    seen: list[dict[str, str]] = []

    def note(headers: Mapping[str, str], body: bytes) -> int:
        seen.append({name: value for name, value in headers.items() if "accede" in name})
        return 503

    outside = _plain(world.peer.route(note))
    same(world.run(transaction(A, outside, local(outside)), outside), [])
    same((seen, world.entries()), ([_LOST, {}, {}], {"a"}))
