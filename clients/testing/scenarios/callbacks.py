"""The endpoint at which the coordinator confirms and cancels actions, and runs saga steps."""

import itertools
import json

import web
from provider import Event
from vocabulary import same, scenario, unique
from world import World

_XID = "0000026c8f400001"
_CANCEL = f"{_XID}-1-compensate"
_attempts = itertools.count(1)


def _body(step: str, direction: str, xid: str = _XID) -> bytes:
    fields = {"xid": xid, "branch": 1, "step": step, "direction": direction, "input": 7}
    result = {"result": "done"} if direction == "confirm" else {}
    return json.dumps({**fields, **result, "attempt": next(_attempts), "results": {}}).encode()


def _post(world: World, body: bytes, headers: dict[str, str], action: str = "pay") -> web.Response:
    return web.post(f"{world.servers.service}/accede/{action}", body, headers)


def _call_back(world: World, step: str, direction: str, xid: str = _XID) -> web.Response:
    body = _body(step, direction, xid)
    return _post(world, body, world.signed(f"{xid}-1-{direction}", body), step.partition("#")[0])


@scenario
def each_direction_runs_its_handler(world: World) -> None:
    for direction in ("confirm", "compensate"):
        response = _call_back(world, "pay", direction)
        same((response.status, response.header("accede-handled")), (204, "true"))
    xid = world.begin()
    response = _call_back(world, "book#a#b", "run", xid)
    same((response.status, json.loads(response.body)), (200, "done"))
    same(world.provider.handlers(), ["confirm", "cancel", "run"])
    world.commit(xid)


@scenario
def a_callback_that_is_not_provably_the_coordinators_runs_nothing(world: World) -> None:
    body = _body("pay", "compensate")
    for what, headers in {
        "no signature": {},
        "another body's signature": world.signed(_CANCEL, body + b" "),
        "an old signature": world.signed(_CANCEL, body, age_seconds=360),
        "another direction's id": world.signed(f"{_XID}-1-confirm", body),
        "a message's id": world.signed(unique(), body),
    }.items():
        same((what, _post(world, body, headers).status), (what, 401))
    same(world.provider.events, [])


@scenario
def a_callback_without_a_handler_runs_nothing(world: World) -> None:
    same(web.get(f"{world.servers.service}/accede/pay"), 405)
    for body in (b"{", b'{"xid": "tea"}'):
        same((body, _post(world, body, world.signed(_CANCEL, body)).status), (body, 400))
    for step, direction, status in [
        ("pay", "sideways", 400),
        ("nobody", "compensate", 404),
        ("book", "confirm", 404),
        ("pay", "run", 410),
    ]:
        same((direction, _call_back(world, step, direction).status), (direction, status))
    same(world.provider.events, [])


@scenario
def a_replay_is_refused(world: World) -> None:
    body = _body("pay", "compensate")
    headers = world.signed(_CANCEL, body)
    same([_post(world, body, headers).status for _ in range(2)], [204, 401])
    same(world.provider.handlers(), ["cancel"])


@scenario
def a_handlers_error_decides_the_status(world: World) -> None:
    outcomes = [500, 410]
    world.provider.reactions["cancel"] = lambda event: outcomes.pop()
    same([_call_back(world, "pay", "compensate").status for _ in range(2)], [410, 503])


@scenario
def a_step_that_ends_after_its_rollback_is_canceled_again_unless_it_refused(world: World) -> None:
    def run(event: Event) -> str | int:
        world.roll_back(event.xid)
        return outcomes.pop()

    outcomes: list[str | int] = [410, 500, "late"]
    world.provider.reactions["run"] = run
    for _ in range(3):
        _call_back(world, "book", "run", world.begin())
    same(world.provider.handlers(), ["run", "cancel", "run", "cancel", "run"])
    same(world.provider.cancels(), [(7, "late"), (7, None)])


@scenario
def a_step_runs_only_while_its_transaction_is_known_to_be_active(world: World) -> None:
    decided, active = world.begin(), world.begin()
    world.commit(decided)
    same([_call_back(world, "book", "run", xid).status for xid in (decided, _XID)], [410, 410])
    world.network.refuse("Transactions/GetOutcome")
    same((_call_back(world, "book", "run", active).status, world.provider.events), (503, []))
    world.commit(active)
