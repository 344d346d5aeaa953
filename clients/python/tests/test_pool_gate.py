"""More transactions than a pool has connections."""

import asyncio
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import anyio.to_thread
import asyncpg
import pytest
from engines import make_engine
from pools import POOLS, SIZE, asyncpg_pool
from support import (
    DIRECT_URL,
    MYSQL_DIRECT_URL,
    OTHER_XID,
    PROXY_URL,
    XID,
    direct,
    relay,
    unique,
    wait_for,
)

import accede.asgi
import accede.asyncpg
import accede.psycopg
from accede._context import logs
from accede._databases.pools import queue as pool_queue

ORDERS = 6


@pytest.fixture(autouse=True)
def no_last_resort(monkeypatch):
    """Otherwise a stalled gate would let a waiter pass, and hide a leak."""
    monkeypatch.setattr(pool_queue, "_STALL_SECONDS", 3600)


@pytest.fixture
def engine():
    """Its gate admits one transaction."""
    engine = make_engine("psycopg", size=3)
    yield engine
    engine.dispose()


def await_pool_wait(xid, size):
    why = [os.environ["ACCEDE_TEST_DAEMON"], "tx", "why", xid]
    named = f"one of the {size} connections"
    wait_for(lambda: named in " ".join(subprocess.check_output(why, text=True).split()))


@pytest.mark.parametrize("kind", POOLS)
def test_the_holder_of_a_row_gets_a_connection_during_a_rush(kind):
    id_, coordinator, xids = unique(), accede.Coordinator(), []
    take = f"UPDATE balance SET version = version + 1 WHERE id = '{id_}'"

    @accede.transaction("order")
    async def order(run, begun):
        xids.append(accede.current_xid())
        begun.set()
        await accede.retry(lambda: run(take))
        await run("SELECT 1")

    async def main():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(2 * ORDERS))
        async with POOLS[kind]() as run:
            with accede.local():
                await run(f"INSERT INTO balance VALUES ('{id_}', 0)")
            with accede.use_xid(holder := coordinator.begin("called twice")):
                await run(take)
            orders = []
            for _ in range(ORDERS):
                orders.append(asyncio.create_task(order(run, begun := asyncio.Event())))
                await begun.wait()
            await asyncio.to_thread(await_pool_wait, xids[-1], SIZE)
            await run("SELECT 1")
            with accede.use_xid(holder):
                await run("SELECT 1")
            coordinator.commit(holder)
            await asyncio.gather(*orders)

    asyncio.run(main())
    url = MYSQL_DIRECT_URL if "mysql" in kind else DIRECT_URL
    assert direct("SELECT version FROM balance WHERE id = %s", id_, url=url) == [(ORDERS + 1,)]


def test_a_wait_ends_at_the_deadline(engine):
    with accede.use_xid(XID), engine.connect(), accede.local():
        late = accede.transaction("late", timeout=0.1)
        with pytest.raises(accede.PoolTimeoutError, match="3 connections") as raised, late as xid:
            engine.connect()
    assert f"accede tx why {xid}" in str(raised.value)


def test_uncontended_transactions_get_past_the_limit():
    @accede.transaction("slow")
    async def order(run, everyone):
        await run("SELECT 1")
        await everyone.wait()

    async def main():
        async with asyncpg_pool() as run:
            everyone = asyncio.Barrier(ORDERS)
            await asyncio.gather(*(order(run, everyone) for _ in range(ORDERS)))

    asyncio.run(main())


def test_orders_that_share_no_row_use_the_whole_pool():
    @accede.transaction("order")
    async def order(pool, begun, groups):
        await begun.wait()
        async with pool.acquire():
            await groups.pop().wait()

    async def main():
        # The last connection is lent only after two orders have ended.
        groups = [asyncio.Barrier(3)] * 9 + [asyncio.Barrier(2)] * 2
        begun = asyncio.Barrier(len(groups))
        async with asyncpg.create_pool(PROXY_URL, min_size=0, max_size=3) as pool:
            accede.asyncpg.install(pool)
            await asyncio.gather(*(order(pool, begun, groups) for _ in range(len(groups))))

    asyncio.run(main())


def test_the_gate_can_be_turned_off(engine, monkeypatch, caplog):
    monkeypatch.setattr(logs, "warned", {})
    for value, admitted in [("off", set()), ("on", {XID}), ("no", {XID}), ("no", {XID})]:
        monkeypatch.setenv("ACCEDE_POOL_GATE", value)
        with accede.use_xid(XID), engine.connect():
            assert engine.pool._accede_gate._queue.admitted == admitted
    assert caplog.text.count("ACCEDE_POOL_GATE") == 1


def test_a_stalled_gate_opens_without_the_coordinator(engine, monkeypatch, caplog):
    monkeypatch.setattr(pool_queue, "_STALL_SECONDS", 0.1)
    monkeypatch.setattr(logs, "warned", {})
    with (
        relay(lambda method, forward: (404, {}, "") if method == "Report" else forward()) as older,
        accede.use_xid(XID),
        engine.connect(),
        accede.local(),
        accede.transaction("stalled", coordinator=older),
    ):
        engine.connect().close()
    assert caplog.text.count("ACCEDE_COORDINATOR") == 1


def test_a_synchronous_pool_does_not_wait_on_an_event_loop(engine):
    async def main():
        with accede.use_xid(XID), engine.connect(), accede.use_xid(OTHER_XID):
            engine.connect().close()

    asyncio.run(main())


def test_failed_discarded_and_abandoned_checkouts_free_their_places():
    failures = [OSError(), OSError()]

    async def set_up(connection):
        if failures:
            raise failures.pop()

    async def main():
        async with asyncpg.create_pool(PROXY_URL, min_size=0, max_size=3, setup=set_up) as pool:
            accede.asyncpg.install(pool)
            with accede.use_xid(XID):
                for _ in range(2):
                    with pytest.raises(OSError):  # noqa: PT011
                        await pool.acquire()
                for _ in range(2):
                    (await pool.acquire()).terminate()
                kept = await pool.acquire()
                with accede.use_xid(OTHER_XID):
                    canceled, outliving = (asyncio.ensure_future(pool.acquire()) for _ in range(2))
                    await asyncio.sleep(0)
                    canceled.cancel()
                    await asyncio.wait([canceled])
                await pool.release(await outliving)
            with accede.use_xid(OTHER_XID):
                await pool.execute("SELECT 1")
            await pool.release(kept)

    asyncio.run(main())


def test_waiters_leave_the_threads_of_anyio_to_admitted_requests():
    @accede.asgi.XidMiddleware
    @accede.transaction("test")
    async def app(*request):
        connection = await anyio.to_thread.run_sync(engine.connect)
        await waiter
        await anyio.to_thread.run_sync(connection.close)

    async def main():
        nonlocal waiter
        waiter = asyncio.create_task(
            asyncio.to_thread(wait_for, lambda: engine.pool._accede_gate._queue.waiting)
        )
        limiter = anyio.to_thread.current_default_thread_limiter()
        limiter.total_tokens = 1
        request = {"type": "http", "method": "POST", "headers": []}
        await asyncio.gather(*(app(request, None, None) for _ in range(ORDERS)))
        assert limiter.total_tokens == 1

    engine, waiter = make_engine("psycopg", size=SIZE), None
    asyncio.run(main())
    engine.dispose()
