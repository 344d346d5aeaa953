import asyncio
import subprocess
import sys
import threading
from contextlib import suppress

import psycopg
import pytest
from support import XID, relay, wait_for

import accede
from accede._coordinator import poller
from accede._transactions import commit_hooks


@pytest.fixture(autouse=True)
def nothing_is_left_waiting():
    yield
    wait_for(lambda: poller.poller.count == 0)


def test_a_hook_runs_on_the_loop_where_it_was_registered_or_on_none():
    def where():
        with suppress(RuntimeError):
            return asyncio.get_running_loop()

    async def register(ran):
        accede.after_commit(lambda: note(ran))
        await asyncio.to_thread(accede.after_commit, lambda: ran.append(where()))

    async def note(ran):
        ran.append(where())

    async def main():
        async with accede.transaction("test"):
            await register(own := [])
        assert own == [where(), None]

        xid = accede.Coordinator().begin("elsewhere")
        with accede.use_xid(xid):
            await register(polled := [])
        accede.Coordinator().commit(xid)
        await asyncio.to_thread(wait_for, lambda: polled == own)

    asyncio.run(main())


def test_hooks_wait_out_an_unknown_outcome(impatient):
    impatient("Commit")
    ran = threading.Event()

    def interfere(method, forward):
        real = forward()
        return None if method == "Commit" else real

    with relay(interfere) as coordinator:
        with (
            pytest.raises(accede.OutcomeUnknownError),
            accede.transaction("test", coordinator=coordinator),
        ):
            accede.after_commit(ran.set)
        assert ran.wait(60)


@pytest.mark.parametrize("is_called", [False, True])
def test_commit_hooks_wait_until_the_rows_are_visible(is_called, monkeypatch):
    ran, hiding = [], [{"status": "STATUS_COMMITTING", "hidden": True}] * 3

    def interfere(method, forward):
        status, headers, response = forward()
        if response.get("decision") == "DECISION_COMMIT" and hiding:
            response |= hiding.pop()
        return status, headers, response

    with relay(interfere) as coordinator:
        monkeypatch.setattr(poller, "default_coordinator", lambda: coordinator)
        if is_called:
            with accede.use_xid(xid := coordinator.begin("elsewhere")):
                accede.after_commit(lambda: ran.append(len(hiding)))
            coordinator.commit(xid)
        else:
            with accede.transaction("test", coordinator=coordinator):
                accede.after_commit(lambda: ran.append(len(hiding)))
        assert wait_for(lambda: ran) == [0]


def test_commit_hooks_do_not_wait_for_phase_two_of_visible_rows():
    def interfere(method, forward):
        status, headers, response = forward()
        return status, headers, response | {"status": "STATUS_COMMITTING"}

    ran = []
    with relay(interfere) as coordinator, accede.transaction("test", coordinator=coordinator):
        accede.after_commit(lambda: ran.append(1))
    assert ran


def test_a_rollback_hook_runs_after_a_cancellation():
    @accede.transaction("test")
    async def work():
        accede.after_rollback(ran.set)
        asyncio.current_task().cancel()
        await asyncio.Event().wait()

    async def main():
        await asyncio.wait([asyncio.create_task(work())])
        assert await asyncio.to_thread(ran.wait, 60)

    ran = threading.Event()
    asyncio.run(main())


def test_a_hook_that_its_event_loop_cancels_is_logged(caplog):
    async def main():
        with accede.transaction("cannot await") as xid:
            accede.after_commit(asyncio.Event().wait)
        return xid

    assert f"of transaction {asyncio.run(main())} was canceled" in caplog.text


def test_a_slow_hook_does_not_delay_another_transaction():
    coordinator, second_ran = accede.Coordinator(), threading.Event()
    for hook in (lambda: second_ran.wait(120), second_ran.set):
        with accede.use_xid(xid := coordinator.begin("elsewhere")):
            accede.after_commit(hook)
        coordinator.commit(xid)
    assert second_ran.wait(60)


def test_the_hooks_of_an_unknown_transaction_are_dropped(caplog):
    with accede.use_xid(XID):
        accede.after_commit(pytest.fail)
    wait_for(lambda: f"dropped the hooks of transaction {XID}" in caplog.text)


def test_hooks_are_dropped_if_the_coordinator_stays_away(monkeypatch, caplog):
    monkeypatch.setattr(poller, "_SECONDS_WITHOUT_DEADLINE", 0.2)
    monkeypatch.setattr(poller, "_SECONDS_PER_CALL", 0.05)
    monkeypatch.setattr(poller, "poller", poller.Poller())
    with relay(lambda method, forward: None) as coordinator:
        monkeypatch.setattr(poller, "default_coordinator", lambda: coordinator)
        with accede.use_xid(XID):
            accede.after_rollback(pytest.fail)
        wait_for(lambda: "dropped" in caplog.text)
    assert "from ACCEDE_COORDINATOR" in caplog.text


def test_waiting_hooks_are_bounded(monkeypatch):
    monkeypatch.setattr(commit_hooks, "_MAX_WAITING", 2)
    xid = accede.Coordinator().begin("elsewhere")
    with pytest.raises(accede.RolledBackError, match="2 hooks"), accede.use_xid(xid):  # noqa: PT012
        accede.after_commit(pytest.fail)
        accede.after_commit(pytest.fail)
        with pytest.raises(accede.TooManyHooksError):
            accede.after_commit(pytest.fail)


def test_a_hook_that_is_not_a_function_is_refused():
    with pytest.raises(TypeError, match="must be a function"):
        accede.after_commit(None)


FORKS = """
import os, threading, accede

def hook_elsewhere(word):
    ran = threading.Event()
    with accede.use_xid(xid := accede.Coordinator().begin("test")):
        accede.after_commit(lambda: (os.write(1, word), ran.set()))
    return lambda: accede.Coordinator().commit(xid) or ran.wait(60)

commit_parent = hook_elsewhere(b"parent ")
if os.fork():
    commit_parent()
    os.wait()
    hook_elsewhere(b"undecided ")
else:
    hook_elsewhere(b"child ")()
"""


def test_a_fork_runs_only_its_own_hooks_and_waiting_ones_do_not_prevent_the_exit():
    result = subprocess.run([sys.executable, "-c", FORKS], timeout=50, capture_output=True)
    assert sorted(result.stdout.split()) == [b"child", b"parent"]
    assert b"1 commit hooks are lost" in result.stderr


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("commits", [False, True])
def test_retry_drops_the_commit_hooks_of_a_failed_attempt(is_async, commits):
    ran, numbers = [], iter(range(3))

    def finish(number):
        if number < 2:
            raise psycopg.errors.SerializationFailure

    def work():
        number = next(numbers)
        accede.after_commit(lambda: ran.append(number))
        accede.after_rollback(lambda: ran.append(number))
        return asyncio.to_thread(finish, number) if is_async else finish(number)

    with suppress(accede.RolledBackError), accede.transaction("test"):
        if result := accede.retry(work):
            asyncio.run(result)
        if not commits:
            accede.roll_back_only("asked")
    assert ran == ([2] if commits else [0, 1, 2])
