"""Transactions, responses, hooks and messages. README.md explains the routes and the steps."""

import json
import uuid
from collections.abc import Mapping
from concurrent.futures import Future
from functools import partial

import rush
from processes import until
from vocabulary import (
    FAIL,
    REQUESTED,
    SCENARIOS,
    A,
    B,
    atomic,
    call,
    catch,
    local,
    lose,
    retry,
    same,
    scenario,
    threads,
    transaction,
)
from world import Step, World

MIB = 1024 * 1024

# The runner replaces these with the service's own /run, and with servers that fail.
SELF, CONFLICT, HANGS_UP = "self", "conflict", "hangs up"

# A name, the steps of one request without an XID, its notes and error, and the entries that remain.
TABLE: list[tuple[str, list[Step], list[str], str]] = [
    ("a commit keeps both services' writes", [transaction(A, call(SELF, B))], [], "a b"),
    (
        "an error undoes both services' writes",
        [transaction(A, call(SELF, B), FAIL)],
        ["failed"],
        "",
    ),
    (
        "the rows are restored when the error arrives",
        [catch(transaction(A, call(SELF, B), FAIL)), ["count", "a"], ["count", "b"]],
        ["failed", "0", "0"],
        "",
    ),
    (
        "an open write inside a SELECT prevents the commit",
        [transaction(call(SELF, B), ["pending", "a"])],
        [REQUESTED],
        "",
    ),
    ("rollback-only prevents the commit", [transaction(A, ["roll_back_only"])], [REQUESTED], ""),
    (
        "a failed inner transaction prevents the commit",
        [transaction(A, catch(transaction(B, FAIL)))],
        ["failed", REQUESTED],
        "",
    ),
    (
        "an error status prevents the commit",
        [transaction(A, catch(call(CONFLICT)))],
        ["failed", REQUESTED],
        "",
    ),
    (
        "a lost response prevents the commit",
        [transaction(A, catch(call(HANGS_UP)))],
        ["failed", REQUESTED],
        "",
    ),
    (
        "a failure that a called service swallows reaches the caller",
        [transaction(A, catch(call(SELF, B, catch(call(CONFLICT)))))],
        ["failed", REQUESTED],
        "",
    ),
    (
        "a failed call outside the transaction is harmless",
        [transaction(A, local(catch(call(CONFLICT))))],
        ["failed"],
        "a",
    ),
    ("an allowed status is harmless", [transaction(A, call(SELF, ["respond", 404]))], [], "a"),
    (
        "a message that has lost its context is refused",
        [transaction(lose(["publish", "a"]))],
        ["0A000"],
        "",
    ),
    ("a request without an XID may write", [A], [], "a"),
    ("a write that has lost its context is refused", [transaction(A, lose(B))], ["0A000"], ""),
    ("a lost context is refused in an ordinary request too", [lose(B)], ["0A000"], ""),
    ("a call that has lost its context cannot write", [lose(call(SELF, B))], ["failed"], ""),
    ("a local write survives the rollback", [transaction(A, local(B), FAIL)], ["failed"], "b"),
    (
        "the owner runs its commit hook",
        [
            transaction(["after_commit", "a"], ["after_rollback", "b"], ["count", "a"]),
            ["count", "a"],
        ],
        ["0", "1"],
        "a",
    ),
    (
        "the owner runs its rollback hook",
        [transaction(["after_commit", "a"], ["after_rollback", "b"], FAIL)],
        ["failed"],
        "b",
    ),
    (
        "a failed hook stops neither the next nor the caller",
        [transaction(["after_commit", "bad"], ["after_commit", "a"])],
        [],
        "a",
    ),
    (
        "a commit hook outside a transaction runs at once",
        [["after_commit", "a"], ["after_rollback", "b"]],
        [],
        "a",
    ),
    ("retry does not repeat other errors", [retry(["count", "a"], FAIL)], ["0", "failed"], ""),
]


def _play_row(steps: list[Step], result: list[str], entries: str, world: World) -> None:
    urls = {
        SELF: world.own_url,
        CONFLICT: world.peer.route(lambda headers, body: 409),
        HANGS_UP: world.peer.route(lambda headers, body: 0),
    }

    def resolved(step: Step) -> Step:
        return [resolved(it) if isinstance(it, list) else urls.get(it, it) for it in step]

    same(world.run(*resolved(steps)), result)
    same(world.entries(), set(entries.split()))


SCENARIOS.update({f"table: {row[0]}": partial(_play_row, *row[1:]) for row in TABLE})
SCENARIOS.update(rush.SMALL)


@scenario
def a_response_waits_for_the_local_commit(world: World) -> None:
    xid = world.begin()
    same(world.post("/take?id=slow", xid, on_head=lambda: world.commit(xid)).status, 200)
    same(world.entries(), {"slow"})


@scenario
def a_failed_local_commit_fails_the_response(world: World) -> None:
    xid = world.begin()
    assert world.post("/take?id=bad", xid).status >= 400
    world.roll_back(xid)


@scenario
def a_called_service_reports_rollback_only_with_424(world: World) -> None:
    xid = world.begin()
    response = world.call(xid, A, ["roll_back_only"])
    same((response.status, response.header("x-accede-rollback-only")), (424, "1"))
    world.roll_back(xid)
    same(world.entries(), set())


@scenario
def a_424_keeps_the_body_of_a_handler_that_is_rollback_only(world: World) -> None:
    xid = world.begin()
    response = world.call(xid, ["count", "a"], ["roll_back_only"])
    world.roll_back(xid)
    same((response.status, json.loads(response.body)), (424, {"notes": ["0"]}))
    assert "application/json" in str(response.header("content-type")), response.headers


@scenario
def an_allowed_status_does_not_hide_rollback_only(world: World) -> None:
    result = world.run(transaction(call(world.own_url, B, ["roll_back_only"], ["respond", 404])))
    # A client library may raise the error itself.
    assert result in ([REQUESTED], ["failed"]), result
    same(world.entries(), set())


@scenario
def a_short_stream_is_held_until_it_has_written(world: World) -> None:
    xid = world.begin()
    response = world.post("/stream?id=slow&bytes=1000", xid, on_head=lambda: world.commit(xid))
    same((response.status, response.body[-4:]), (200, b"done"))
    same(world.entries(), {"slow"})


@scenario
def a_long_stream_cannot_write_and_does_not_look_complete(world: World) -> None:
    xid = world.begin()
    response = world.post(f"/stream?id=a&bytes={3 * MIB}", xid)
    assert response.status >= 400 or not response.is_complete, "the response looks complete"
    world.commit(xid)
    same(world.entries(), set())


@scenario
def an_unflushed_order_is_saved_or_not_paid(world: World) -> None:
    def pay(headers: Mapping[str, str], body: bytes) -> int:
        return world.call(headers["x-accede-xid"], ["write", "paid"]).status

    status = world.post(f"/order?id=slow&url={world.peer.route(pay)}").status
    same(world.entries(), {"slow", "paid"} if status < 400 else set())


@scenario
def a_called_service_runs_its_hooks_after_the_decision(world: World) -> None:
    undone, committed = world.begin(), world.begin()
    for xid, name in ((undone, "undone"), (committed, "committed")):
        same(world.post(f"/hook?id={name}", xid).status, 200)
        hooks = ["after_commit", f"{name}-yes"], ["after_rollback", f"{name}-no"]
        same(world.call(xid, *hooks).status, 200)
    same(world.entries_now(), set() if world.is_held else {"undone", "committed"})
    world.roll_back(undone)
    world.await_entry("undone-no")
    world.commit(committed)
    world.await_entry("committed-yes")
    world.await_entry("committed-hook")
    same(world.entries(), {"undone-no", "committed", "committed-hook", "committed-yes"})


@scenario
def the_framework_hook_runs_in_an_ordinary_request(world: World) -> None:
    same(world.post("/hook?id=a").status, 200)
    world.await_entry("a-hook")


@scenario
def a_message_is_sent_only_if_the_transaction_commits(world: World) -> None:
    undone, committed = world.begin(), world.begin()
    same(world.call(undone, ["publish", "undone"]).status, 200)
    same(world.call(committed, ["publish", "committed"]).status, 200)
    same(world.run(["publish", "ordinary"]), [])
    until("the ordinary message", lambda: world.messages)
    same(set(world.messages), {"ordinary"})
    world.roll_back(undone)
    world.commit(committed)
    same(world.run(transaction(["publish", "own"])), [])
    until("the messages", lambda: {"committed", "own"} <= set(world.messages))
    until("an empty outbox", lambda: not world.servers.sql("SELECT id FROM accede_outbox"))
    same(set(world.messages), {"ordinary", "committed", "own"})


@scenario
def a_message_takes_effect_once_outside_a_transaction(world: World) -> None:
    message = uuid.uuid4()
    same(world.deliver(message, ["receive", "a"]), ["received"])
    same(world.deliver(message, ["receive", "b"]), ["duplicate"])
    same(world.entries(), {"a"})


def _deliver_twice(world: World, status: int) -> list[str]:
    """Repeats a message while its first transaction is undecided. Returns the repeat's result."""
    message = uuid.uuid4()
    repeats: list[Future[list[str]]] = []

    def repeat(headers: Mapping[str, str], body: bytes) -> int:
        repeats.append(threads.submit(world.deliver, message, transaction(retry(["receive", "b"]))))
        world.await_lock_wait()
        return status

    world.deliver(message, transaction(["receive", "a"], call(world.peer.route(repeat))))
    return repeats[0].result()


@scenario
def a_repeated_message_is_handled_if_its_first_transaction_rolls_back(world: World) -> None:
    same(_deliver_twice(world, 500), ["received"])
    same(world.entries(), {"b"})


@scenario
def a_repeated_message_is_a_duplicate_if_its_first_transaction_commits(world: World) -> None:
    same(_deliver_twice(world, 200), ["duplicate"])
    same(world.entries(), {"a"})


def top_up_beside_a_rollback(world: World, step: Step) -> list[str]:
    xid = world.begin()
    same(world.call(xid, ["add", "ann", -30]).status, 200)
    top_up = threads.submit(world.run, step)
    world.await_lock_wait()
    world.roll_back(xid)
    return [*top_up.result(), world.servers.sql("SELECT balance FROM account")]


@scenario
def an_ordinary_write_does_not_make_a_rollback_stuck(world: World) -> None:
    # On MySQL and MariaDB, an ordinary write waits before it locks the row.
    expected = ["150"] if world.is_held or world.is_mysql else ["40001", "100"]
    same(top_up_beside_a_rollback(world, ["add", "ann", 50]), expected)


@scenario
def retry_repeats_an_ordinary_write(world: World) -> None:
    same(top_up_beside_a_rollback(world, retry(["add", "ann", 50])), ["150"])


@scenario
def retry_repeats_a_branch(world: World) -> None:
    same(top_up_beside_a_rollback(world, transaction(retry(["add", "ann", 50]))), ["150"])


@scenario
def the_deadline_is_sent_and_passed_on(world: World) -> None:
    left: list[int] = []

    def note(headers: Mapping[str, str], body: bytes) -> int:
        left.append(int(headers.get("x-accede-deadline-ms", 0)))
        return 200

    url = world.peer.route(note)
    same(world.run(transaction(call(url), call(world.own_url, call(url)))), [])
    assert len(left) == 2
    assert all(0 < it <= 30_000 for it in left), left


@scenario
def outcomes_have_the_same_names(world: World) -> None:
    xids = [world.begin() for _ in range(3)]
    world.commit(xids[1])
    world.roll_back(xids[2])
    same(world.run(*(["outcome", xid] for xid in xids)), ["ACTIVE", "COMMITTED", "ROLLED_BACK"])


@scenario
def a_commit_after_a_rollback_from_outside_raises(world: World) -> None:
    def roll_back(headers: Mapping[str, str], body: bytes) -> int:
        world.roll_back(headers["x-accede-xid"])
        return 200

    same(world.run(transaction(A, call(world.peer.route(roll_back)))), [REQUESTED])
    same(world.entries(), set())


# At the end, because it leaves only two members.
@scenario
def a_transaction_and_a_hook_outlast_the_leader(world: World) -> None:
    def kill(headers: Mapping[str, str], body: bytes) -> int:
        world.servers.kill_leader()
        return 200

    called = call(world.own_url, B, ["after_commit", "c"])
    older = world.begin()
    same(world.run(transaction(A, called, call(world.peer.route(kill)))), [])
    world.await_entry("c")
    # The new leader does not know which calls have run.
    same(world.call(older, ["write", "e"], call_id="1").status, 424)
    same(world.ask_to_commit(older).get("retryable"), True)
    same(world.run(transaction(retry(["write", "d"]), FAIL)), ["failed"])
    same(world.entries(), {"a", "b", "c"})


# Last, because it leaves no proxy.
@scenario
def a_caught_error_of_a_dead_proxy_prevents_the_commit(world: World) -> None:
    kill = local(world.meanwhile(world.servers.kill_proxy))
    result = world.run(transaction(catch(atomic(A, kill))))
    assert result[-1].startswith("RolledBackError"), result
