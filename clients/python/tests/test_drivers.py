"""asyncpg and psycopg, used directly."""

import asyncio
from contextlib import closing, suppress

import asyncpg
import psycopg
import psycopg_pool
import pytest
from support import (
    CONFLICT,
    DIRECT_URL,
    PROXY_URL,
    REQUIRED,
    SETTINGS,
    Crowd,
    connect,
    connect_asyncpg,
    direct,
    emails,
    hidden_insert,
    insert,
    rolled_back,
    unique,
    wait_for,
)

import accede.asyncpg
import accede.psycopg
from accede._context.scope import current_scope
from accede._databases.drivers import hook

POOL = {"min_size": 2, "kwargs": {"options": REQUIRED}, "open": False}
ADD = "INSERT INTO customer (email) VALUES ($1) RETURNING id"


async def connect_psycopg():
    connection = await psycopg.AsyncConnection.connect(PROXY_URL, options=REQUIRED, autocommit=True)
    return accede.psycopg.install(connection)


def on_both_async_drivers(test):
    @pytest.mark.parametrize("connect", [connect_asyncpg, connect_psycopg])
    def run(connect):
        async def main():
            connection = await connect()
            try:
                await test(connection, unique())
            finally:
                await connection.close()

        asyncio.run(main())

    return run


def test_many_threads_on_a_psycopg_pool():
    def write(email):
        with pool.connection() as connection:
            connection.execute(insert(email))

    with accede.psycopg.install(psycopg_pool.ConnectionPool(PROXY_URL, **POOL)) as pool:
        Crowd().run(lambda email: (write if accede.current_xid() else accede.local(write))(email))


def test_many_tasks_on_an_async_psycopg_pool():
    async def write(email):
        async with pool.connection() as connection, connection.transaction():
            await connection.execute(insert(email))

    async def main():
        async with pool, accede.local():
            await Crowd().run_async(write)

    pool = accede.psycopg.install(psycopg_pool.AsyncConnectionPool(PROXY_URL, **POOL))
    asyncio.run(main())


def test_many_tasks_on_an_asyncpg_pool():
    @accede.local
    async def main():
        options = {"min_size": 1, "max_size": 2, "server_settings": SETTINGS}
        async with accede.asyncpg.install(await asyncpg.create_pool(PROXY_URL, **options)) as pool:
            await Crowd().run_async(lambda email: pool.execute(ADD, email))

    asyncio.run(main())


def test_every_kind_of_psycopg_statement_follows_its_context():
    prefix = unique()

    def copy(email):
        with cursor.copy("COPY customer (email) FROM STDIN") as rows:
            rows.write_row([email])

    def pipeline(email):
        with connection.pipeline():
            cursor.execute(insert(email))

    def many(email):
        cursor.executemany("INSERT INTO customer (email) VALUES (%s)", [[email]])

    def stream(email):
        list(cursor.stream(hidden_insert(email)))

    with connect(autocommit=True) as connection, psycopg.ClientCursor(connection) as cursor:
        for write in (copy, pipeline, many, stream):
            with rolled_back():
                write(f"{prefix}undone")
            with accede.transaction("test"):
                write(prefix + write.__name__)
    assert emails(prefix) == {"copy", "pipeline", "many", "stream"}


def test_every_kind_of_asyncpg_statement_follows_its_context():
    async def main():
        connection = await connect_asyncpg()
        prepared = await connection.prepare(ADD)

        async def cursor(email):
            async with connection.transaction():
                await (await prepared.cursor(email)).fetch(2)

        writes = {
            "prepared": prepared.fetch,
            "cursor": cursor,
            "many": lambda email: connection.executemany(ADD, [[email]]),
            "copy": lambda email: connection.copy_records_to_table(
                "customer", records=[[email]], columns=["email"]
            ),
        }
        for name, write in writes.items():
            with rolled_back():
                await write(f"{prefix}undone")
            async with accede.transaction("test"):
                await write(prefix + name)
        await connection.close()

    prefix = unique()
    asyncio.run(main())
    assert emails(prefix) == {"prepared", "cursor", "many", "copy"}


@on_both_async_drivers
async def test_only_a_write_makes_an_enclosing_transaction_pending(connection, prefix):
    async with connection.transaction():
        async with accede.transaction("awaits"):
            await connection.execute("SELECT 1")
        with accede.transaction("cannot await"):
            await connection.execute("SELECT 1")
    with pytest.raises(accede.RolledBackError, match="still open"):
        async with connection.transaction(), accede.transaction("awaits"):
            await connection.execute(hidden_insert(prefix))
    with pytest.raises(accede.RolledBackError, match="still open"):  # noqa: PT012
        async with connection.transaction():
            with accede.transaction("cannot await"):
                await connection.execute(hidden_insert(prefix))


@on_both_async_drivers
async def test_a_running_statement_is_pending(connection, prefix):
    waiting = "SELECT FROM pg_stat_activity WHERE wait_event = 'advisory'"
    with psycopg.connect(DIRECT_URL) as holder:
        holder.execute("SELECT pg_advisory_xact_lock(17)")
        with pytest.raises(accede.RolledBackError, match="still running"):  # noqa: PT012
            async with accede.transaction("test"):
                task = asyncio.create_task(connection.execute("SELECT pg_advisory_xact_lock(17)"))
                await asyncio.to_thread(wait_for, lambda: direct(waiting))
    await task


@on_both_async_drivers
async def test_retry_ends_at_the_deadline_and_at_rollback_only(connection, prefix):
    async def work():
        runs.append(1)
        async with connection.transaction():
            await connection.execute(CONFLICT)

    for timeout, is_doomed in [(60, True), (1.5, False)]:
        runs = []
        with pytest.raises(Exception, match="conflict"):  # noqa: PT012
            async with accede.transaction("test", timeout=timeout):
                if is_doomed:
                    accede.roll_back_only("asked")
                await accede.retry(work)
        assert (len(runs) == 1) == is_doomed


def test_a_write_that_a_refused_local_block_follows_is_still_pending():
    with (  # noqa: PT012
        pytest.raises(accede.RolledBackError, match="still open"),
        connect() as connection,
        accede.transaction("test"),
    ):
        connection.execute(insert(unique()))
        connection.execute("SAVEPOINT before")
        with accede.local():
            with suppress(psycopg.NotSupportedError):
                connection.execute(insert(unique()))
            connection.execute("ROLLBACK TO before")


def test_a_write_in_a_pipeline_is_pending_until_the_sync():
    prefix = unique()
    with (  # noqa: PT012
        pytest.raises(psycopg.OperationalError),
        closing(connect(autocommit=True)) as connection,
        connection.pipeline() as pipeline,
    ):
        with accede.transaction("synced"):
            connection.execute(hidden_insert(f"{prefix}1")).fetchone()
            pipeline.sync()
        with pytest.raises(accede.RolledBackError, match="running"), accede.transaction("test"):
            connection.execute(hidden_insert(f"{prefix}2")).fetchone()
    assert emails(prefix) == {"1"}


def test_other_objects_are_refused():
    for install in (accede.psycopg.install, accede.asyncpg.install):
        with pytest.raises(TypeError, match="not str"):
            install(PROXY_URL)


def test_the_open_write_of_a_lost_asyncpg_connection_is_pending():
    @accede.transaction("test")
    async def main(is_lost):
        connection, closed = await connect_asyncpg(), asyncio.Event()
        connection.add_termination_listener(lambda _: closed.set())
        await connection.execute("BEGIN")
        await connection.execute(insert(unique()) if is_lost else "SELECT 1")
        if is_lost:
            backend = await connection.fetchval("SELECT pg_backend_pid()")
            direct("SELECT pg_terminate_backend(%s, 60000)", backend)
        else:
            await connection.close()
        await asyncio.wait_for(closed.wait(), 60)

    asyncio.run(main(is_lost=False))
    with pytest.raises(accede.RolledBackError, match="broke"):
        asyncio.run(main(is_lost=True))


def test_the_reset_of_an_asyncpg_pool_does_not_repeat_a_conflict():
    @accede.transaction("test")
    async def main():
        async with accede.asyncpg.install(await asyncpg.create_pool(PROXY_URL, min_size=1)) as pool:
            with suppress(asyncpg.SerializationError):
                await pool.execute(CONFLICT)

    with pytest.raises(accede.RolledBackError, match="conflict"):
        asyncio.run(main())


@pytest.mark.parametrize("rest", ["", "; DELETE FROM note"])
def test_a_lost_connection_counts_as_a_write_unless_it_ran_one_select(rest):
    with rolled_back(), closing(connect(autocommit=True)) as connection:
        with pytest.raises(psycopg.OperationalError):
            connection.execute(f"SELECT pg_terminate_backend(pg_backend_pid()){rest}")
        assert current_scope().may_have_written == bool(rest)


def test_an_unknown_driver_is_refused_by_name():
    with pytest.raises(ValueError, match="pgdb cannot be hooked"):
        hook(type("Connection", (), {"__module__": "pgdb"})())
