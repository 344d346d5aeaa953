"""Requests that name a transaction whose XID they have only guessed."""

import json
from collections.abc import Mapping

import web
from vocabulary import FAIL, A, B, call, local, same, scenario, transaction, unique
from world import Step, World


def _send(world: World, headers: Mapping[str, str], *steps: Step) -> web.Response:
    return web.post(world.callee_url, json.dumps(steps).encode(), headers)


def _attack(world: World, statuses: list[int]) -> Step:
    """A step at which an outsider tries to write, to read, to fail, and to repeat a call."""

    def attack(headers: Mapping[str, str], body: bytes) -> int:
        xid, other = headers["x-accede-xid"], world.begin()
        others_proof = world.joining(other)["x-accede-proof"]
        world.roll_back(other)
        call_id = unique()
        same(world.call(xid, ["write", "c"], call_id=call_id).status, 200)
        for guess in (
            {"x-accede-xid": xid},
            {"x-accede-xid": xid, "x-accede-call": call_id},
            {"x-accede-xid": xid, "x-accede-proof": others_proof},
            {"x-accede-xid": xid, "x-accede-proof": "\xff,"},
        ):
            statuses.append(_send(world, guess, local(["write", "ran"]), B, FAIL).status)
            statuses.append(world.get(guess, ["count", "a"]).status)
        return 200

    return call(world.peer.route(attack))


@scenario
def a_request_without_the_proof_has_no_effect(world: World) -> None:
    statuses: list[int] = []
    same(world.run(transaction(A, _attack(world, statuses))), [])
    same((statuses, world.entries()), ([400] * 8, {"a", "c"}))


@scenario
def a_transaction_under_a_lock_needs_the_proof_too(world: World) -> None:
    statuses: list[int] = []
    options = {"wait": 10, "term": 30, "shared": False, "permits": 0}
    world.run(["lock", unique(), options, [transaction(A, _attack(world, statuses))]])
    same((statuses, world.entries()), ([400] * 8, {"a", "c"}))


@scenario
def a_called_service_passes_the_proof_on(world: World) -> None:
    xid = world.begin()
    same(world.call(xid, A, call(world.own_url, B), call_id=unique()).status, 200)
    world.commit(xid)
    same(world.entries(), {"a", "b"})


@scenario
def a_transaction_that_has_not_asked_for_proofs_needs_none(world: World) -> None:
    xid = world.begin(require_proof=False)
    response = _send(world, {"x-accede-xid": xid}, A, call(world.own_url, B))
    same(response.status, 200)
    world.commit(xid)
    same(world.entries(), {"a", "b"})


@scenario
def an_xid_that_has_not_begun_needs_the_proof(world: World) -> None:
    xid = world.begin(require_proof=False)
    world.roll_back(xid)
    a_minute_later = f"{int(xid, 16) + (60_000 << 22):016x}"
    response = _send(world, {"x-accede-xid": a_minute_later}, local(A))
    same((response.status, world.entries()), (400, set()))
    assert b"x-accede-proof" in response.body, response


@scenario
def a_request_does_not_run_if_its_proof_cannot_be_checked(world: World) -> None:
    xid = world.begin(require_proof=False)
    world.network.refuse("Calls/CheckProof")
    same(_send(world, {"x-accede-xid": xid}, local(A)).status, 424)
    world.roll_back(xid)
    same(world.entries(), set())
