import asyncio
from contextlib import closing, suppress
from functools import partial

import psycopg2.extras
import psycopg_pool
import pytest
from engines import ASYNC, MYSQL_ASYNC, MYSQL_SYNC, SYNC, Customer, make_engine, on_every_driver
from sqlalchemy import (
    NullPool,
    create_engine,
    insert,
    select,
    text,
)
from sqlalchemy.exc import DBAPIError, IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session
from support import (
    CONFLICT,
    PLAIN_WRITE,
    PROXY_URL,
    REQUIRED,
    XID,
    Crowd,
    direct,
    emails,
    ended,
    hidden_insert,
    rolled_back,
    unique,
)

import accede.sqlalchemy
from accede._context.scope import current_scope


def create(session, email):
    # A SET that the server kept would be taken back here.
    session.get(Customer, 20)
    session.rollback()
    if accede.current_xid() is None:
        session.execute(text(PLAIN_WRITE))
    session.add(Customer(email=email))
    session.commit()


def create_with(engine, email):
    with Session(engine) as session:
        create(session, email)


@pytest.mark.parametrize("driver", SYNC)
def test_many_threads_on_a_pool_of_two(driver):
    engine = make_engine(driver)
    Crowd().run(lambda email: create_with(engine, email))
    engine.dispose()


@pytest.mark.parametrize("driver", ASYNC)
def test_many_tasks_on_a_pool_of_two(driver):
    async def write(email):
        async with AsyncSession(engine) as session:
            await session.run_sync(create, email)

    async def main():
        await Crowd().run_async(write)
        await engine.dispose()

    engine = make_engine(driver)
    asyncio.run(main())


def test_a_pool_underneath_sqlalchemy():
    options = {"min_size": 2, "close_returns": True, "kwargs": {"options": REQUIRED}}
    with psycopg_pool.ConnectionPool(PROXY_URL, **options) as pool:
        engine = create_engine("postgresql+psycopg://", poolclass=NullPool, creator=pool.getconn)
        accede.sqlalchemy.install(engine)
        Crowd().run(lambda email: create_with(engine, email))


def add(connection, email):
    connection.execute(insert(Customer).values(email=email))


@on_every_driver
def test_one_connection_across_transactions(engine, prefix):
    with engine.connect() as connection:
        with rolled_back():
            connection.scalar(select(1))
            connection.rollback()
            add(connection, f"{prefix}1")
            with suppress(IntegrityError), connection.begin_nested():
                add(connection, f"{prefix}1")
            connection.commit()
        with accede.transaction("test"):
            add(connection, f"{prefix}2")
            connection.commit()
        with pytest.raises(DBAPIError, match="accede"):
            add(connection, f"{prefix}3")
    assert emails(prefix) == {"2"}


@on_every_driver
def test_leaving_a_failed_savepoint_under_another_xid(engine, prefix):
    with engine.connect() as connection:
        with pytest.raises(DBAPIError, match="zero"), connection.begin_nested(), rolled_back():
            connection.scalar(text("SELECT 1 / 0"))
        assert connection.scalar(select(1)) == 1


@on_every_driver
def test_isolation_levels(engine, prefix):
    for level in ("SERIALIZABLE", "AUTOCOMMIT"):
        with rolled_back(), engine.execution_options(isolation_level=level).begin() as connection:
            add(connection, prefix + level)
            shown = connection.scalar(text("SHOW transaction_isolation"))
            assert shown == ("serializable" if level == "SERIALIZABLE" else "read committed")
    lost = pytest.raises(accede.RolledBackError, match="writes were lost")
    with lost, accede.transaction("test"), engine.connect() as connection:
        add(connection, f"{prefix}never committed")
    assert emails(prefix) == set()


@on_every_driver
def test_streamed_results(engine, prefix):
    with engine.connect().execution_options(yield_per=2) as connection, rolled_back():
        assert len(connection.scalars(select(Customer.id).limit(5)).all()) == 5


@on_every_driver
def test_a_raw_connection_from_before_the_transaction(engine, prefix):
    with accede.local(), closing(engine.raw_connection()) as raw, rolled_back():
        raw.cursor().execute(f"INSERT INTO customer (email) VALUES ('{prefix}1')")
        raw.commit()
        assert emails(prefix) == {"1"}
    assert emails(prefix) == set()


@on_every_driver
def test_a_lost_connection_is_replaced_and_told_again(engine, prefix):
    with rolled_back(), engine.connect() as connection:
        backend = connection.scalar(text("SELECT pg_backend_pid()"))
        direct("SELECT pg_terminate_backend(%s, 60000)", backend)
        with accede.use_xid(XID), pytest.raises(DBAPIError) as raised:
            connection.scalar(select(1))
        assert raised.value.connection_invalidated
        connection.rollback()
        add(connection, f"{prefix}1")
        connection.commit()
    assert emails(prefix) == set()


@on_every_driver
def test_a_session_that_is_still_open_prevents_the_commit(engine, prefix):
    with Session(engine) as session:
        with (
            pytest.raises(accede.RolledBackError, match="still open"),
            accede.transaction("test") as xid,
        ):
            session.execute(text(hidden_insert(f"{prefix}1")))
        assert ended(xid)[0] == "ROLLED_BACK"
        with pytest.raises(DBAPIError):
            session.commit()
    assert emails(prefix) == set()


@on_every_driver
def test_a_session_that_only_reads_after_its_commit(engine, prefix):
    with Session(engine) as session, accede.transaction("test"):
        session.add(customer := Customer(email=f"{prefix}1"))
        session.commit()
        assert customer.email == f"{prefix}1"
    assert emails(prefix) == {"1"}


with_every_change = pytest.mark.parametrize(
    "change",
    [
        lambda session, loaded: session.add(Customer(email=unique())),
        lambda session, loaded: session.delete(loaded),
        lambda session, loaded: setattr(loaded, "email", unique()),
    ],
    ids=["add", "delete", "modify"],
)


@with_every_change
def test_unflushed_changes_prevent_the_commit(change):
    engine = make_engine("psycopg")
    with Session(engine) as session:
        loaded = session.get(Customer, 20)
        with accede.transaction("no change"):
            loaded.email = loaded.email
        with pytest.raises(accede.RolledBackError, match="session"), accede.transaction("test"):
            change(session, loaded)
    engine.dispose()


@with_every_change
def test_unflushed_changes_cannot_leave_their_transaction(change):
    engine, prefix = make_engine("psycopg"), unique()
    with accede.local(), Session(engine) as session:
        session.add(loaded := Customer(email=f"{prefix}1"))
        session.commit()
        session.refresh(loaded)
        with rolled_back():
            change(session, loaded)
            with accede.local(), pytest.raises(accede.UsageError, match="flush"):
                session.scalar(select(Customer))
        loaded.email = f"{prefix}2"
        with pytest.raises(accede.UsageError, match="flush"):
            session.commit()
        with accede.transaction("another"), pytest.raises(accede.UsageError, match="flush"):
            session.flush()
        session.rollback()
        loaded.email = f"{prefix}3"
        session.commit()
    assert emails(prefix) == {"3"}
    engine.dispose()


def test_an_object_that_a_transaction_left_unchanged_can_change_after_it():
    engine, prefix = make_engine("psycopg"), unique()
    with accede.local(), Session(engine) as session:
        session.add(loaded := Customer(email=f"{prefix}1"))
        session.commit()
        with accede.transaction("no change"):
            loaded.email = loaded.email
        loaded.email = f"{prefix}2"
        session.commit()
    assert emails(prefix) == {"2"}
    engine.dispose()


def test_a_session_on_another_engine_is_not_pending():
    make_engine("psycopg")
    with Session(create_engine("sqlite://")) as session:
        Customer.metadata.create_all(session.connection())
        with accede.transaction("test"):
            session.add(Customer(email="cached"))
        session.commit()


@on_every_driver
def test_a_savepoint_under_local_does_not_hide_a_pending_write(engine, prefix):
    with (  # noqa: PT012
        engine.connect() as connection,
        pytest.raises(accede.RolledBackError, match="still open"),
        accede.transaction("test"),
    ):
        add(connection, prefix)
        with accede.local():
            connection.begin_nested().commit()


@on_every_driver
def test_a_pending_write_whose_connection_is_lost_prevents_the_commit(engine, prefix):
    with engine.connect() as connection:
        with pytest.raises(accede.RolledBackError), accede.transaction("test"):  # noqa: PT012
            add(connection, prefix)
            backend = connection.scalar(text("SELECT pg_backend_pid()"))
            direct("SELECT pg_terminate_backend(%s, 60000)", backend)
        connection.invalidate()


@on_every_driver
def test_locking_a_row_or_writing_locally_is_not_pending(engine, prefix):
    with Session(engine) as session:
        with accede.transaction("test"):
            session.get(Customer, 20, with_for_update=True)
        session.rollback()
        with accede.transaction("test"):
            session.get(Customer, 20)
            with accede.local():
                add(session, f"{prefix}1")
        with accede.local():
            session.commit()
    assert emails(prefix) == {"1"}


@on_every_driver
def test_a_failed_local_transaction_prevents_the_commit(engine, prefix):
    with (
        engine.connect() as connection,
        pytest.raises(accede.RolledBackError, match="still open"),
        accede.transaction("test"),
        suppress(DBAPIError),
    ):
        connection.scalar(text("SELECT 1 / 0"))


@on_every_driver
def test_retry_restarts_a_session_only_if_that_loses_nothing(engine, prefix):
    def work():
        try:
            add(session, f"{prefix}2")
            session.execute(text(conflicts.pop() if conflicts else "SELECT 1"))
            session.commit()
        except DBAPIError:
            session.rollback()
            raise

    with accede.local(), Session(engine) as session:
        conflicts = [CONFLICT]
        add(session, f"{prefix}1")
        with pytest.raises(DBAPIError, match="conflict"):
            accede.retry(work)
        conflicts = [CONFLICT]
        session.get(Customer, 20)
        accede.retry(work)
    assert emails(prefix) == {"2"}


@on_every_driver
def test_a_detached_connection(engine, prefix):
    with engine.connect() as connection, rolled_back():
        connection.detach()
        add(connection, f"{prefix}1")
        connection.commit()
    assert emails(prefix) == set()


def test_a_psycopg2_cursor_of_another_class_follows_its_context():
    engine, email = make_engine("psycopg2"), unique()
    with accede.local(), closing(engine.raw_connection()) as raw, rolled_back():
        raw.cursor(cursor_factory=psycopg2.extras.DictCursor).execute(hidden_insert(email))
        raw.commit()
    engine.dispose()
    assert emails(email) == set()


@partial(on_every_driver, drivers=SYNC + ASYNC + MYSQL_SYNC + MYSQL_ASYNC)
def test_a_scope_has_written_only_once_it_has_committed_rows(engine, prefix):
    with accede.transaction("test"), engine.connect() as connection:
        connection.execute(text("DELETE FROM customer WHERE id = 0"))
        connection.commit()
        with accede.local(), connection.begin():
            add(connection, f"{prefix}local")
        add(connection, prefix)
        assert not current_scope().has_written
        connection.commit()
        assert current_scope().has_written
    with accede.transaction("test"), engine.connect() as connection:
        # With pg8000, the pool's ping leaves a transaction open.
        connection.connection.rollback()
        connection.execution_options(isolation_level="AUTOCOMMIT").scalar(select(1))
        assert not current_scope().has_written
        add(connection, f"{prefix}alone")
        assert current_scope().has_written


@partial(on_every_driver, drivers=("psycopg", "asyncpg"))
def test_a_block_cannot_lose_a_flush_to_an_error_that_is_caught_inside(engine, prefix):
    def run(*addresses, rolls_back=False):
        with accede.transaction("test"), Session(engine) as session, session.begin():
            for email in addresses:
                session.add(Customer(email=email))
                with suppress(IntegrityError):
                    session.flush()
            if rolls_back:
                session.rollback()

    with pytest.raises(accede.RolledBackError, match="caught inside session"):
        run(prefix, "c20")
    run("c20")
    with pytest.raises(accede.RolledBackError, match="writes were lost"):
        run(prefix, "c20", rolls_back=True)
