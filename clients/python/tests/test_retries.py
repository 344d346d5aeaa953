"""Retries of a whole global transaction."""

import asyncio
from contextlib import nullcontext, suppress

import psycopg
import pytest
from engines import Customer, make_engine
from sqlalchemy import text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session
from support import CONFLICT, AbortError, connect, emails, insert, relay, unique

import accede


def conflict():
    raise psycopg.errors.DeadlockDetected


def saying_retryable(method, forward):
    status, headers, response = forward()
    return status, headers, response | {"retryable": method != "Begin"}


@pytest.mark.parametrize("is_async", [False, True])
def test_each_attempt_is_a_transaction_of_its_own(is_async):
    def work(prefix):
        xids.append(xid := accede.current_xid())
        accede.after_commit(lambda: hooks.append(("commit", xid)))
        accede.after_rollback(lambda: hooks.append(("rollback", xid)))
        with connect() as connection:
            connection.execute(insert(prefix + xid))
            connection.commit()
            connection.execute(CONFLICT if len(xids) < 3 else "SELECT 1")
        return xid

    async def work_async(prefix):
        return await asyncio.to_thread(work, prefix)

    prefix, xids, hooks = unique(), [], []
    result = accede.transaction("test", retries=2)(work_async if is_async else work)(prefix)
    assert (asyncio.run(result) if is_async else result) == xids[2]
    assert hooks == [("rollback", xids[0]), ("rollback", xids[1]), ("commit", xids[2])]
    assert emails(prefix) == {xids[2]}


@pytest.mark.parametrize(
    ("error", "retries", "runs"),
    [
        (psycopg.errors.DeadlockDetected(), 2, 3),
        (psycopg.errors.DeadlockDetected(), 0, 1),
        (psycopg.errors.UniqueViolation(), 2, 1),
        (AbortError(), 2, 1),
    ],
)
def test_only_a_conflict_is_retried_and_the_last_one_is_raised(error, retries, runs):
    @accede.transaction("test", retries=retries)
    def work():
        xids.add(accede.current_xid())
        raise error

    xids = set()
    with pytest.raises(type(error)):
        work()
    assert len(xids) == runs


@pytest.mark.parametrize("ending", ["Commit", "RollBack"])
def test_a_rollback_that_the_coordinator_calls_retryable_is_retried(ending):
    def work():
        xids.append(accede.current_xid())
        if ending == "Commit":
            accede.Coordinator().roll_back(xids[-1], "a called service deadlocked")
        else:
            accede.roll_back_only("a called service responded with 500")

    xids = []
    with relay(saying_retryable) as coordinator, pytest.raises(accede.RolledBackError) as raised:
        accede.transaction("test", coordinator=coordinator, retries=1)(work)()
    assert (len(xids), raised.value.xid, raised.value.retryable) == (2, xids[1], True)


@pytest.mark.parametrize("doubt", ["lost rollback", "lost commit", "committed", "joined"])
def test_retries_only_after_its_own_confirmed_rollback(doubt, impatient):
    def interfere(method, forward):
        response = saying_retryable(method, forward)
        return None if doubt.startswith("lost") and method != "Begin" else response

    def work():
        runs.append(1)
        if doubt == "committed":
            accede.Coordinator().commit(accede.current_xid())
        if doubt != "lost commit":
            conflict()

    impatient("Commit")
    impatient("RollBack")
    runs = []
    with (
        relay(interfere) as coordinator,
        pytest.raises((psycopg.errors.DeadlockDetected, accede.OutcomeUnknownError)),
        accede.transaction("outer") if doubt == "joined" else nullcontext(),
    ):
        accede.transaction("test", coordinator=coordinator, retries=2)(work)()
    assert runs == [1]


@pytest.mark.parametrize("status", ["STATUS_STUCK", "STATUS_ROLLING_BACK"])
@pytest.mark.parametrize("undo_wait", [0, 0.05])
def test_nothing_is_retried_unless_its_undo_has_ended(status, undo_wait):
    def interfere(method, forward):
        code, headers, response = forward()
        return code, headers, response | {"status": status}

    runs = []
    with relay(interfere) as coordinator:
        retrying = accede.transaction("t", coordinator=coordinator, undo_wait=undo_wait, retries=2)
        with pytest.raises(psycopg.errors.DeadlockDetected):
            retrying(lambda: runs.append(1) or conflict())()
    assert runs == [1]


def test_an_unknown_outcome_among_the_causes_prevents_a_retry():
    @accede.transaction("test", retries=2)
    def work():
        runs.append(1)
        raise psycopg.errors.DeadlockDetected from accede.OutcomeUnknownError("7", "lost")

    runs = []
    with pytest.raises(psycopg.errors.DeadlockDetected):
        work()
    assert runs == [1]


def test_a_session_with_earlier_changes_or_open_writes_prevents_a_retry(caplog):
    @accede.transaction("test", retries=2)
    def loses_earlier_changes():
        runs.append(1)
        try:
            session.execute(text(CONFLICT))
        finally:
            session.rollback()

    @accede.transaction("test", retries=2)
    def leaves_a_write_open():
        runs.append(2)
        session.execute(text(insert(unique())))
        conflict()

    runs, engine = [], make_engine("psycopg")
    with Session(engine) as session:
        session.add(Customer(email=unique()))
        for work in (loses_earlier_changes, leaves_a_write_open):
            with suppress(DBAPIError, psycopg.errors.DeadlockDetected):
                work()
    engine.dispose()
    assert runs == [1, 2]
    assert caplog.text.count("is not retried") == 2


def test_retries_that_cannot_work_are_refused():
    with pytest.raises(accede.UsageError, match="decorate"), accede.transaction("t", retries=1):
        pytest.fail("the block ran")
    with pytest.raises(ValueError, match="retries"):
        accede.transaction("test", retries=-1)
    with pytest.raises(TypeError, match="generator"):
        accede.transaction("test", retries=1)(lambda: (yield))
