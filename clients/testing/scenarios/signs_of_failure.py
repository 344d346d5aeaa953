"""Failures that a function or a response makes look like a success."""

from vocabulary import A, B, call, catch, same, scenario, transaction
from world import World


@scenario
def a_returned_error_response_rolls_back_and_raises(world: World) -> None:
    same(world.post("/decline?id=a").status, 500)
    same((world.ending(), world.entries()), ("ROLLED_BACK", set()))


@scenario
def a_returned_error_response_is_harmless_before_any_write(world: World) -> None:
    same(world.post("/decline").status, 402)


@scenario
def a_handled_exception_counts_after_a_write(world: World) -> None:
    xid = world.begin()
    response = world.post("/forgiven?id=a", xid)
    same((response.status, response.header("x-accede-rollback-only")), (424, "1"))
    world.roll_back(xid)
    same(world.entries(), set())


@scenario
def a_handled_exception_is_harmless_before_any_write_or_without_an_xid(world: World) -> None:
    xid = world.begin()
    same(world.post("/forgiven", xid).status, 200)
    world.commit(xid)
    same(world.post("/forgiven?id=a").status, 200)


@scenario
def a_redirect_that_has_done_nothing_is_refused(world: World) -> None:
    xid = world.begin()
    for status in (301, 302, 303):
        response = world.call(xid, ["count", "a"], ["respond", status])
        same((response.status, response.header("x-accede-rollback-only")), (424, "1"))
    world.roll_back(xid)
    world.run(transaction(A, catch(call(world.callee_url, ["respond", 302]))))
    same((world.ending(), world.entries()), ("ROLLED_BACK", set()))


@scenario
def other_redirects_pass(world: World) -> None:
    xid = world.begin()
    same(world.call(xid, A, ["respond", 302]).status, 302)
    same(world.call(xid, ["respond", 307]).status, 307)
    same(world.get(world.joining(xid), ["respond", 302]).status, 302)
    world.commit(xid)
    same(world.send([["respond", 302]]).status, 302)
    same(world.run(transaction(call(world.callee_url, B, ["respond", 303]))), [])
    same(world.entries(), {"a", "b"})
