"""Actions and sagas inside a local transaction that began before their transaction."""

import asyncio

import pytest
from action_support import Recorder
from django.db import connections
from django.db.transaction import atomic
from django_project import Customer, create
from engines import make_engine
from sqlalchemy.ext.asyncio import AsyncSession
from support import DIRECT_URL, HELD_DIRECT_URL, emails, ended, unique

import accede

pytestmark = pytest.mark.usefixtures("receiver")


@pytest.fixture(params=["default", "held"])
def alias(request):
    yield request.param
    connections.close_all()


def stored(prefix, alias):
    return emails(prefix, HELD_DIRECT_URL if alias == "held" else DIRECT_URL)


def in_transaction(work):
    with accede.transaction("test") as xid:
        work()
    assert ended(xid)[0] == "COMMITTED"


def saga(action):
    accede.run_saga("test", [action.step()])


each_call = pytest.mark.parametrize(
    "call",
    [in_transaction, saga, lambda action: in_transaction(lambda: saga(action))],
    ids=["action", "saga", "joined saga"],
)


@each_call
def test_call_after_an_enclosing_write_is_refused_and_leaves_that_write_alone(alias, call):
    recorder, email = Recorder(confirms=False), unique()
    with accede.local(), atomic(alias):
        Customer.objects.using(alias).create(email=f"{email}order")
        in_transaction(lambda: None)
        with pytest.raises(accede.UsageError, match="non_atomic_requests"):
            call(recorder.action)
    assert (recorder.handlers, stored(email, alias)) == ([], {"order"})


def test_savepoint_does_not_hide_an_enclosing_write(alias):
    recorder = Recorder()
    with accede.local(), atomic(alias):
        Customer.objects.using(alias).create(email=unique())
        refused = pytest.raises(accede.UsageError, match="non_atomic_requests")
        with refused, accede.transaction("test"), atomic(alias):
            recorder.action()
    assert recorder.handlers == []


def test_action_after_a_write_inside_its_transaction_runs_without_a_query(alias, monkeypatch):
    recorder, email = Recorder(confirms=False), unique()
    monkeypatch.setattr("accede._databases.connection._QUESTION", "not SQL")
    with accede.transaction("test") as xid, atomic(alias):
        create(f"{email}order", alias)
        recorder.action()
    ended(xid)
    assert (recorder.handlers, stored(email, alias)) == (["run"], {"order"})


@each_call
def test_refuses_a_call_in_an_unused_atomic(call):
    recorder = Recorder(confirms=False)
    with atomic(), pytest.raises(accede.UsageError, match="began before"):
        call(recorder.action)
    in_transaction(atomic(recorder.action))
    connections.close_all()
    assert recorder.handlers == ["run"]


def test_refuses_a_call_in_an_older_transaction_of_sqlalchemy():
    recorder, engine = Recorder(confirms=False), make_engine("asyncpg")

    async def main():
        async with AsyncSession(engine) as session, session.begin():
            with pytest.raises(accede.UsageError, match="began before"):
                in_transaction(recorder.action)
        async with engine.connect() as connection:
            await connection.exec_driver_sql("SELECT 1")
            with pytest.raises(accede.UsageError, match="began before"):
                in_transaction(recorder.action)
        in_transaction(recorder.action)
        await engine.dispose()

    asyncio.run(main())
    assert recorder.handlers == ["run"]
