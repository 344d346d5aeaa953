"""Calls that something beneath the caller's client repeats."""

import json
from collections.abc import Mapping
from functools import partial

import web
from processes import until
from vocabulary import FAIL, A, B, call, catch, local, same, scenario, threads, transaction, unique
from world import Step, World

_ADD = ["add", "ann", 5]


def _balance(world: World) -> int:
    world.entries()
    return int(world.servers.sql("SELECT balance FROM account"))


def _put_behind_nginx(world: World, *steps: Step) -> str:
    """One replica serves the call and dies before it responds. nginx then tries the other."""
    statuses: list[int] = []

    def die(headers: Mapping[str, str], body: bytes) -> int:
        own = {name: value for name, value in headers.items() if name.startswith("x-accede-")}
        statuses.append(web.send("PUT", world.callee_url, body, own).status)
        return 0

    world.peer.handlers["/run"] = die
    nginx = world.servers.start_nginx(world.peer.url, world.callee_url)
    world.run(transaction(catch(["put", f"{nginx}/run", list(steps)])))
    same(statuses, [200])
    return world.ending()


@scenario
def a_put_that_nginx_repeats_after_a_write_rolls_back(world: World) -> None:
    same((_put_behind_nginx(world, _ADD), _balance(world)), ("ROLLED_BACK", 100))


@scenario
def nginx_may_repeat_a_put_that_has_only_read(world: World) -> None:
    same(_put_behind_nginx(world, ["count", "a"]), "COMMITTED")


def _get_twice(world: World, *steps: Step) -> str:
    """Sends a GET through a gateway that loses the first response, and repeats the request."""

    def gateway(headers: Mapping[str, str], body: bytes) -> web.Response:
        own = {name: value for name, value in headers.items() if name.startswith("x-accede-")}
        same(world.get(own, *steps).status, 200)
        repeat = world.get(own, *steps)
        marks = {name: value for name, value in repeat.headers.items() if "accede" in name.lower()}
        return web.Response(repeat.status, b"", headers=marks)

    world.run(transaction(catch(["get", world.peer.route(gateway), []])))
    return world.ending()


@scenario
def a_get_that_is_repeated_after_a_write_rolls_back(world: World) -> None:
    same((_get_twice(world, _ADD), _balance(world)), ("ROLLED_BACK", 100))


@scenario
def a_get_that_is_repeated_while_it_still_runs_rolls_back(world: World) -> None:
    xid = world.begin()
    headers = {**world.joining(xid), "x-accede-call": unique()}
    repeats: list[int] = []

    def repeat() -> None:
        until("the first attempt's permit", lambda: world.network.responses("Calls/Start"))
        repeats.append(world.get(headers, _ADD).status)

    world.get(headers, _ADD, local(world.meanwhile(repeat)))
    same((repeats, world.ending(xid), _balance(world)), ([424], "ROLLED_BACK", 100))


@scenario
def a_get_that_only_reads_may_be_repeated_and_needs_no_permit(world: World) -> None:
    same(_get_twice(world, ["count", "a"]), "COMMITTED")
    same(world.network.responses("Calls/Start"), [])


@scenario
def a_get_that_is_safe_to_repeat_may_be_repeated(world: World) -> None:
    same(_get_twice(world, ["safe_to_repeat"], _ADD), "COMMITTED")


@scenario
def separate_gets_that_write_all_take_effect(world: World) -> None:
    get = ["get", world.callee_url, [_ADD]]
    same((world.run(transaction(get, get)), _balance(world)), ([], 110))


@scenario
def equal_calls_that_the_code_makes_all_take_effect(world: World) -> None:
    nested = call(world.own_url, _ADD, call(world.own_url, _ADD))
    same(world.run(transaction(nested, nested)), [])
    same(_balance(world), 120)


@scenario
def a_failed_attempt_without_a_write_may_be_repeated(world: World) -> None:
    xid, call_id = world.begin(), unique()
    same(world.call(xid, ["count", "a"], FAIL, call_id=call_id).status, 500)
    response = world.call(xid, A, call_id=call_id)
    same((response.status, response.header("x-accede-call")), (200, call_id))
    world.commit(xid)
    same(world.entries(), {"a"})


@scenario
def a_request_that_is_safe_to_repeat_may_be_repeated(world: World) -> None:
    xid, call_id = world.begin(), unique()
    for write in (A, B):
        same(world.call(xid, ["safe_to_repeat"], write, call_id=call_id).status, 200)
    world.commit(xid)


def _is_not_repeated(world: World, effect: Step) -> None:
    xid, call_id = world.begin(), unique()
    first, second = (world.call(xid, step, call_id=call_id) for step in (effect, B))
    same((first.status, second.status, second.header("x-accede-rollback-only")), (200, 424, "1"))
    same(world.ending(xid), "ROLLED_BACK")


@scenario
def an_attempt_that_has_called_or_acted_is_not_repeated(world: World) -> None:
    effects = call(world.callee_url, A), ["act", "pay", 1]
    list(threads.map(partial(_is_not_repeated, world), effects))
    same(world.entries(), set())


@scenario
def an_attempt_that_has_left_a_hook_is_not_repeated(world: World) -> None:
    _is_not_repeated(world, ["after_commit", "c"])


@scenario
def an_attempt_does_not_run_beside_an_earlier_one(world: World) -> None:
    xid, call_id = world.begin(), unique()
    repeats: list[int] = []
    repeat = world.meanwhile(lambda: repeats.append(world.call(xid, B, call_id=call_id).status))
    world.call(xid, repeat, call_id=call_id)
    same((repeats, world.ending(xid), world.entries()), ([424], "ROLLED_BACK", set()))


@scenario
def an_attempt_does_not_run_after_the_decision(world: World) -> None:
    xid = world.begin()
    world.commit(xid)
    same(world.call(xid, ["local", [A]], call_id=unique()).status, 424)
    same(world.entries(), set())


@scenario
def a_lost_permission_is_asked_for_again(world: World) -> None:
    xid = world.begin()
    world.network.lose_next_response("Calls/Start")
    same(world.call(xid, A, call_id=unique()).status, 200)
    same(len(world.network.responses("Calls/Start")), 2)
    world.roll_back(xid)


@scenario
def an_attempt_does_not_run_without_permission(world: World) -> None:
    xid = world.begin()
    world.network.refuse("Calls/Start")
    response = world.call(xid, ["local", [A]], call_id=unique())
    same((response.status, response.header("x-accede-rollback-only")), (424, "1"))
    world.roll_back(xid)
    same(world.entries(), set())


@scenario
def a_success_that_does_not_confirm_the_call_rolls_back(world: World) -> None:
    def older_package(headers: Mapping[str, str], body: bytes) -> web.Response:
        return web.Response(200, b"", headers={"x-accede-joined": headers["x-accede-xid"]})

    world.run(transaction(A, catch(call(world.peer.route(older_package)))))
    same(world.ending(), "ROLLED_BACK")


@scenario
def the_status_shows_that_no_process_has_opted_out(world: World) -> None:
    same(world.run(transaction(call(world.own_url, A))), [])
    processes = json.loads(world.servers.accede("status", "--json"))["processes"]
    # The runner has no package, and so no version.
    known = [it for it in processes if it["version"]]
    same({it["safety"] for it in known}, {1})
    assert {"service"} < {it["kind"] for it in known}, processes
