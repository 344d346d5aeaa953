"""More simultaneous orders for one row than a service's pool has connections."""

import json
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import web
from vocabulary import call, keyed, retry, same, transaction, unique
from world import Step, World

_TAKE = retry(["add", "ann", -1])


def place_all(world: World, count: int, place: Callable[[int], None]) -> None:
    """Each order takes from one account, and saves its number as an entry."""
    with ThreadPoolExecutor(count) as threads:
        list(threads.map(place, range(count)))
    same(world.entries(), {str(number) for number in range(count)})
    same(world.servers.sql("SELECT balance FROM account"), str(100 - count))


def _save(number: int) -> Step:
    return ["write", str(number)]


def _replica(world: World, number: int) -> str:
    replicas = world.servers.replicas
    return f"{replicas[number % len(replicas)]}/run"


def _run(url: str, step: Step, headers: Mapping[str, str] | None = None) -> None:
    same(web.post(url, json.dumps([step]).encode(), headers).result(), [])


def _with_keys(count: int, world: World) -> None:
    is_first = threading.Lock()
    served: list[str] = []

    def pay(headers: Mapping[str, str], body: bytes) -> int:
        # The first order keeps the row until a request without an XID has been served.
        if is_first.acquire(blocking=False):
            world.await_lock_wait()
            served.extend(world.run(["count", "none"]))
        return 200

    payment = call(world.peer.route(pay))

    def place(number: int) -> None:
        order = keyed(unique(), _TAKE, payment, _save(number))
        same(web.post(_replica(world, number), json.dumps([order]).encode()).result(), ["first"])

    place_all(world, count, place)
    same(served, ["0"])


def _called_twice(count: int, world: World) -> None:
    """The second call goes to the other replica, which has not seen the transaction before."""

    def place(number: int) -> None:
        xid = world.begin()
        _run(_replica(world, number), _TAKE, world.joining(xid))
        _run(_replica(world, number + 1), _save(number), world.joining(xid))
        world.commit(xid)

    place_all(world, count, place)


def _crossing(count: int, world: World) -> None:
    """Each replica's pool admits its own orders, which then need the pool of the other."""

    def place(number: int) -> None:
        order = transaction(_save(number), call(_replica(world, number + 1), _TAKE))
        _run(_replica(world, number), order)

    place_all(world, count, place)


def _scenarios(count: int) -> dict[str, Callable[[World], None]]:
    return {
        "a rush with keys goes through": partial(_with_keys, count),
        "a rush that calls a service twice goes through": partial(_called_twice, count),
    }


# Twenty exceed the default size of every pool.
SMALL = _scenarios(20)
LARGE = _scenarios(100)
LARGE["two rushes that cross go through"] = partial(_crossing, 100)
