"""Tasks and threads that outlive their request or their block. The scenarios have the rules."""

import asyncio
import contextvars
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress
from functools import partial

import django_project
import psycopg
import pytest
from django.db import connections
from django.db.transaction import atomic, set_rollback
from engines import ASYNC, MYSQL_ASYNC, MYSQL_SYNC, SYNC, Customer, make_engine
from mysql_support import DRIVERS, Raw, kept
from pools import POOLS, SIZE
from sqlalchemy import text
from sqlalchemy.orm import Session
from sqlalchemy.util import greenlet_spawn
from support import (
    CONFLICT,
    PROXY_URL,
    REQUIRED,
    XID,
    after_request,
    await_late_work,
    connect,
    emails,
    ended,
    insert,
    joining,
    relay,
    run_late,
    unique,
    wait_for,
)

import accede.asgi
import accede.django
import accede.psycopg
import accede.sqlalchemy
from accede._context import logs
from accede._context.scope import Scope, current_scope, entered
from accede._coordinator import joined_scope, late_work, poller
from accede._databases.pools.gate import PoolGate

COORDINATOR = accede.Coordinator()


def save(email):
    with connect(autocommit=True) as connection:
        connection.execute(insert(email))


async def serve(handle, xid):
    """Runs a handler behind the ASGI middleware, and returns its result."""

    async def app(request, receive, send):
        results.append(await handle())
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body"})

    async def send(message):
        assert message.get("status", 200) == 200

    given = joining(xid) if xid else {}
    results, headers = [], [(name.encode(), value.encode()) for name, value in given.items()]
    request = {"type": "http", "method": "POST", "headers": headers}
    await accede.asgi.XidMiddleware(app)(request, None, send)
    return results[0]


async def connect_async():
    connection = await psycopg.AsyncConnection.connect(PROXY_URL, options=REQUIRED, autocommit=True)
    return accede.psycopg.install(connection)


@pytest.mark.parametrize("has_xid", [True, False])
def test_a_listener_finds_and_updates_the_row_of_its_request(has_xid):
    prefix, xid = unique(), COORDINATOR.begin("caller") if has_xid else None

    async def listen(connection):
        update = "UPDATE customer SET email = %s WHERE email = %s"
        return (await connection.execute(update, [f"{prefix}sent", f"{prefix}pending"])).rowcount

    async def handle(connection):
        await connection.execute(insert(f"{prefix}pending"))
        return asyncio.create_task(listen(connection))

    async def main():
        async with await connect_async() as connection:
            listener = await serve(partial(handle, connection), xid)
            if xid:
                await asyncio.to_thread(await_late_work, xid)
                # The waiter must leave the connection to the transaction's next request.
                await serve(lambda: connection.execute("SELECT 1"), xid)
                COORDINATOR.commit(xid)
            assert await listener == 1

    asyncio.run(main())
    assert emails(prefix) == {"sent"}


@pytest.mark.parametrize("commits", [True, False])
@pytest.mark.parametrize("driver", SYNC + ASYNC + MYSQL_SYNC + MYSQL_ASYNC)
def test_a_connection_from_before_the_end_follows_the_decision(driver, commits, caplog):
    def write():
        engine = make_engine(driver)
        engine = getattr(engine, "sync_engine", engine)
        with closing(accede.local(engine.connect)()) as connection, suppress(Exception):
            connection.execute(text(insert(prefix)))
            connection.commit()
        engine.dispose()

    prefix, is_async = unique(), driver in ASYNC + MYSQL_ASYNC
    run_late(lambda: asyncio.run(greenlet_spawn(write)) if is_async else write(), commits)
    assert bool(emails(prefix) or kept(prefix)) == commits
    assert caplog.text.count("refused because that transaction rolled back") == (not commits)


@pytest.mark.parametrize("driver", DRIVERS)
def test_a_begin_on_mysql_waits(driver):
    async def write():
        async with Raw(driver, autocommit=True) as raw:
            await raw.call("begin")
            await raw.run(insert(prefix))
            await raw.call("commit")

    prefix = unique()
    # Outside an event loop, where a synchronous driver may wait.
    finish = asyncio.run if driver in MYSQL_ASYNC else lambda steps: list(steps.__await__())
    run_late(lambda: finish(write()), commits=True)
    assert kept(prefix)


@pytest.mark.parametrize("path", ["transaction", "copy", "stream"])
def test_the_other_paths_of_psycopg_wait(path):
    async def write():
        async with await connect_async() as connection:
            if path == "transaction":
                async with connection.transaction():
                    await connection.execute(insert(prefix))
            elif path == "copy":
                async with connection.cursor().copy("COPY (SELECT 1) TO STDOUT") as rows:
                    assert [row async for row in rows]
            else:
                assert [row async for row in connection.cursor().stream("SELECT 1")]
        return accede.current_xid()

    prefix = unique()
    assert run_late(lambda: asyncio.run(write()), commits=True) is None


@pytest.mark.parametrize("ends_during_checkout", [False, True])
@pytest.mark.parametrize("kind", POOLS)
def test_waiters_leave_the_pool_to_their_transaction(kind, ends_during_checkout, monkeypatch):
    prefix, xid, add = unique(), COORDINATOR.begin("caller"), PoolGate._add
    scopes = [Scope(xid, request="POST /") for _ in range(2 * SIZE)]

    def end_and_add(gate):
        if current_scope() in scopes:
            current_scope().end()
        return add(gate)

    def start(run, scope):
        if not ends_during_checkout:
            scope.end()
        with entered(scope):
            return asyncio.create_task(run(insert(f"{prefix}{scope.began}")))

    async def main():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(4 * SIZE))
        async with POOLS[kind]() as run:
            await run("SELECT 1")
            tasks = [start(run, scope) for scope in scopes]
            await asyncio.to_thread(wait_for, lambda: all(it.is_over for it in scopes))
            await asyncio.to_thread(await_late_work, xid)
            await serve(lambda: run("SELECT 1"), xid)
            COORDINATOR.commit(xid)
            await asyncio.gather(*tasks)

    monkeypatch.setattr(PoolGate, "_add", end_and_add)
    asyncio.run(main())
    assert len(emails(prefix) | kept(prefix)) == len(scopes)


@pytest.mark.parametrize("alias", ["default", "second", "mysql"])
@pytest.mark.parametrize("is_connected", [True, False])
def test_django_publishes_after_the_commit(alias, is_connected):
    def write():
        with closing(connections[alias]) as connection:
            if is_connected:
                accede.local(connection.ensure_connection)()
            with atomic(alias):
                accede.django.publish("late", "", using=alias)
                # The topic has no subscriber.
                set_rollback(True, alias)
            django_project.Customer.objects.using(alias).create(email=prefix)

    prefix = unique()
    run_late(write, commits=True)
    assert emails(prefix) or kept(prefix)


def test_a_session_flushes_a_change_from_before_the_decision():
    def write():
        with Session(engine, autoflush=False) as session:
            session.add(Customer(email=prefix))
            session.execute(text("SELECT 1"))
            session.commit()

    prefix, engine = unique(), make_engine("psycopg")
    run_late(write, commits=True)
    engine.dispose()
    assert emails(prefix)


def test_an_open_local_transaction_stays_closed_after_the_commit(caplog):
    with connect() as connection:
        with accede.transaction("test"):
            connection.execute("SELECT 1")
            late = accede.carry(connection.execute)
        with pytest.raises(psycopg.NotSupportedError):
            late(insert(prefix := unique()))
        assert "in an open local transaction" in caplog.text
        connection.rollback()
        late(insert(prefix))
    assert emails(prefix)


def test_a_synchronous_statement_on_an_event_loop_does_not_wait():
    async def write():
        with pytest.raises(psycopg.NotSupportedError):
            save(unique())

    late = after_request(xid := COORDINATOR.begin("caller"))
    late.run(asyncio.run, write())
    COORDINATOR.commit(xid)
    wait_for(lambda: late.run(accede.current_xid) is None)


def test_a_long_wait_warns_and_can_be_canceled_alone(monkeypatch, caplog):
    monkeypatch.setattr(late_work, "_SECONDS_BEFORE_WARNING", 0)
    monkeypatch.setattr(logs, "warned", {})
    xid, work = COORDINATOR.begin("caller"), accede.transaction("late")(asyncio.sleep)

    async def main():
        first, second = (asyncio.create_task(work(0), context=after_request(xid)) for _ in range(2))
        await asyncio.to_thread(wait_for, lambda: f"decision of transaction {xid}" in caplog.text)
        first.cancel()
        await asyncio.wait([first])
        COORDINATOR.commit(xid)
        await second

    asyncio.run(main())


def test_a_silent_coordinator_is_waited_for_once(monkeypatch, caplog):
    monkeypatch.setattr(poller, "_SECONDS_OF_SILENCE", 0.2)
    monkeypatch.setattr(poller, "_SECONDS_PER_CALL", 0.05)
    monkeypatch.setattr(poller, "poller", poller.Poller())
    late = after_request(XID)
    with relay(lambda method, forward: None) as coordinator:
        monkeypatch.setattr(poller, "default_coordinator", lambda: coordinator)
        for _ in range(2):
            with pytest.raises(psycopg.NotSupportedError):
                late.run(save, unique())
            monkeypatch.setattr(poller.poller, "watch", pytest.fail)
    assert caplog.text.count("because its outcome is unknown: cannot reach") == 1


def test_retry_and_hooks_are_ordinary_after_the_commit():
    def attempt():
        with connect(autocommit=True) as connection:
            events.append("attempt")
            connection.execute(CONFLICT if len(events) == 1 else "SELECT 1")

    def work():
        accede.retry(attempt)
        accede.after_commit(lambda: events.append("hook"))

    events = []
    run_late(work, commits=True)
    assert events == ["attempt", "attempt", "hook"]


def after_block(xid):
    with accede.use_xid(xid):
        return contextvars.copy_context()


def test_refuses_work_after_use_xid():
    late = after_block(xid := COORDINATOR.begin("caller"))
    with pytest.raises(psycopg.NotSupportedError):
        late.run(save, unique())
    with pytest.raises(accede.RolledBackError, match=r"use_xid block"):
        late.run(accede.transaction("late")(pytest.fail))
    assert ended(xid)[0] == "ROLLED_BACK"


@pytest.mark.parametrize("decision", ["commit", "rollback", "unknown"])
def test_a_task_of_use_xid_leaves_a_decided_transaction(decision):
    xid = XID if decision == "unknown" else COORDINATOR.begin("caller")
    writer, beginner = after_block(xid), after_block(xid)
    if decision != "unknown":
        COORDINATOR.commit(xid) if decision == "commit" else COORDINATOR.roll_back(xid, "test")
    with nullcontext() if decision == "commit" else pytest.raises(psycopg.NotSupportedError):
        writer.run(save, unique())
    locked = accede.lock(unique())(accede.transaction("late")(accede.current_xid))
    assert beginner.run(locked) != xid


def test_a_task_of_use_xid_stops_asking_a_silent_coordinator(monkeypatch):
    monkeypatch.setattr(joined_scope, "_SECONDS_PER_QUESTION", 0.05)
    late = after_block(XID)
    with relay(lambda method, forward: None) as coordinator:
        monkeypatch.setattr(joined_scope, "default_coordinator", lambda: coordinator)
        for _ in range(2):
            with pytest.raises(psycopg.NotSupportedError):
                late.run(save, unique())
            monkeypatch.setattr(coordinator, "_poll", pytest.fail)
