import asyncio
from contextlib import closing, suppress

import pymysql
import pytest
from engines import MYSQL_ASYNC, MYSQL_SYNC, Customer, make_engine, on_every_mysql_driver
from mysql_support import deadlock_with, kept, kill, survive_a_deadlock, with_both_retries
from sqlalchemy import create_engine, func, insert, select, text
from sqlalchemy.exc import DBAPIError, IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session
from sqlalchemy.util import greenlet_spawn
from support import MYSQL_DIRECT_URL, XID, Crowd, rolled_back, unique

import accede.sqlalchemy

SHOW = text("SHOW accede.xid")


def create(session, email):
    session.get(Customer, 20)
    session.rollback()
    session.add(Customer(email=email))
    session.commit()


def add(connection, email):
    connection.execute(insert(Customer).values(email=email))


@pytest.mark.parametrize("driver", MYSQL_SYNC)
def test_many_threads_on_a_pool_of_two(driver):
    def write(email):
        with Session(engine) as session:
            create(session, email)

    engine = make_engine(driver)
    Crowd(MYSQL_DIRECT_URL).run(write)
    engine.dispose()


@pytest.mark.parametrize("driver", MYSQL_ASYNC)
def test_many_tasks_on_a_pool_of_two(driver):
    async def write(email):
        async with AsyncSession(engine) as session:
            await session.run_sync(create, email)

    async def main():
        await Crowd(MYSQL_DIRECT_URL).run_async(write)
        await engine.dispose()

    engine = make_engine(driver)
    asyncio.run(main())


@pytest.mark.parametrize("driver", MYSQL_ASYNC)
def test_a_canceled_transaction_leaves_neither_its_write_nor_its_xid(driver):
    @accede.transaction("test")
    async def work():
        async with engine.begin() as connection:
            await connection.run_sync(add, prefix)
            has_written.set()
            await connection.execute(select(func.sleep(1)))

    async def main():
        task = asyncio.create_task(work())
        await has_written.wait()
        task.cancel()
        await asyncio.wait([task])
        async with engine.begin() as connection:
            assert await connection.scalar(SHOW) == ""
            await connection.run_sync(accede.job(add), f"{prefix}1")
        await engine.dispose()

    engine, prefix, has_written = make_engine(driver, size=1), unique(), asyncio.Event()
    asyncio.run(main())
    assert kept(prefix) == {"1"}


@on_every_mysql_driver
def test_one_connection_across_transactions(engine, prefix):
    with engine.connect() as connection:
        with rolled_back():
            add(connection, f"{prefix}1")
            with suppress(IntegrityError), connection.begin_nested():
                add(connection, f"{prefix}1")
            with connection.begin_nested():
                add(connection, f"{prefix}2")
            connection.commit()
        with accede.transaction("test"):
            add(connection, f"{prefix}3")
            connection.commit()
        accede.job(add)(connection, f"{prefix}4")
        connection.commit()
    assert kept(prefix) == {"3", "4"}


@on_every_mysql_driver
def test_isolation_levels(engine, prefix):
    for level in ("SERIALIZABLE", "READ COMMITTED", "AUTOCOMMIT"):
        with rolled_back():
            with engine.execution_options(isolation_level=level).begin() as connection:
                add(connection, prefix + level)
            assert kept(prefix) == {level}
    with (
        pytest.raises(accede.RolledBackError),
        accede.transaction("test"),
        engine.connect() as connection,
    ):
        add(connection, f"{prefix}never committed")
    assert kept(prefix) == set()


@on_every_mysql_driver
def test_streamed_results_and_raw_connections(engine, prefix):
    with engine.connect().execution_options(yield_per=2) as connection, rolled_back():
        assert len(connection.scalars(select(Customer.id).limit(5)).all()) == 5
    with accede.local(), closing(engine.raw_connection()) as raw, rolled_back():
        raw.cursor().execute(f"INSERT INTO customer (email) VALUES ('{prefix}1')")
        raw.commit()
        assert kept(prefix) == {"1"}
    assert kept(prefix) == set()


@on_every_mysql_driver
def test_a_lost_connection_is_replaced_and_told_again(engine, prefix):
    with rolled_back():
        with engine.connect() as connection:
            kill(connection.scalar(select(func.connection_id())))
            with accede.use_xid(XID), pytest.raises(DBAPIError):
                connection.scalar(select(1))
            connection.invalidate()
        with engine.begin() as connection:
            add(connection, f"{prefix}1")
            session = connection.scalar(select(func.connection_id()))
        kill(session)
        with engine.begin() as connection:
            add(connection, f"{prefix}2")
        assert kept(prefix) == {"1", "2"}
    assert kept(prefix) == set()


@on_every_mysql_driver
def test_a_session_is_pending_only_with_changes(engine, prefix):
    with Session(engine) as session:
        with accede.transaction("test"):
            session.add(customer := Customer(email=f"{prefix}1"))
            session.commit()
            assert customer.email == f"{prefix}1"
        for step in (session.flush, lambda: None):
            with pytest.raises(accede.RolledBackError, match="session"), accede.transaction("test"):
                session.delete(customer)
                step()
            session.rollback()
    assert kept(prefix) == {"1"}


@with_both_retries
@pytest.mark.parametrize("driver", MYSQL_SYNC + MYSQL_ASYNC)
def test_a_deadlock_is_retried(driver, repeat):
    def run(statements):
        engine = make_engine(driver)
        engine = getattr(engine, "sync_engine", engine)
        try:
            with Session(engine) as session, session.begin():
                for statement in statements:
                    session.execute(text(statement))
        finally:
            engine.dispose()

    survive_a_deadlock(lambda it: asyncio.run(greenlet_spawn(run, it)), repeat)


@on_every_mysql_driver
def test_a_savepoint_cannot_hide_a_deadlock(engine, prefix):
    lost = pytest.raises(DBAPIError, match="1213")
    with lost, accede.transaction("test"), Session(engine) as session, session.begin():
        add(session, prefix)
        with deadlock_with(prefix) as statement, suppress(DBAPIError), session.begin_nested():
            session.execute(text(statement))
        add(session, f"{prefix}rest")
    assert kept(prefix) == set()


def test_a_driver_that_cannot_be_hooked_is_refused():
    with pytest.raises(ValueError, match="cymysql cannot be hooked"):
        accede.sqlalchemy.install(create_engine("mysql+cymysql://", module=pymysql))
