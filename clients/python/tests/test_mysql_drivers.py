"""PyMySQL, mysqlclient, aiomysql and asyncmy, used directly."""

import asyncio
import gc
import warnings
import weakref
from contextlib import suppress

import MySQLdb
import pymysql
import pytest
import wrapt
from mysql_support import Raw, ask, deadlock_with, kept, kill, on_drivers
from support import (
    MYSQL_DIRECT_URL,
    MYSQL_URL,
    OTHER_XID,
    XID,
    insert,
    mysql_login,
    rolled_back,
    unique,
    wait_for,
)

import accede.mysql
from accede._databases.sql_text import effects_of

ADD = "INSERT INTO customer (email) VALUES (%s)"
READ = "SELECT email FROM customer WHERE id = 20"


def still_open(reason="still open"):
    return pytest.raises(accede.RolledBackError, match=reason)


@pytest.mark.parametrize(
    ("text", "effects"),
    [
        (r"/* UPDATE */ select 'it\'s; DELETE', `a;b` # ; DROP", "READ"),
        ("(SELECT 1) UNION (SELECT insert('a', 1, 1, 'b'));", "READ"),
        ("WITH a AS (SELECT 1) SELECT * FROM a FOR UPDATE", "LOCK"),
        ("WITH a AS (SELECT 1) DELETE t FROM t, a", "WRITE"),
        ("SELECT 1--1; REPLACE t VALUES (1)", "READ WRITE"),
        ("/*!50000 DELETE FROM t */", "WRITE"),
        ("SET STATEMENT max_statement_time = 1 FOR UPDATE t SET a = 1", "WRITE"),
        ("EXPLAIN UPDATE t SET a = 1; EXPLAIN ANALYZE UPDATE t, u SET a = 1", "READ WRITE"),
        (b"start transaction; INSERT t VALUES ('\xff;'); commit", "BEGIN WRITE COMMIT"),
        ("BEGIN NOT ATOMIC DELETE FROM t", "WRITE"),
        ("ROLLBACK TO SAVEPOINT `s1`; ROLLBACK AND CHAIN", "LEAVE_SAVEPOINT ROLLBACK BEGIN"),
        ("TRUNCATE t; DROP TEMPORARY TABLE t; SET @a = 1; CALL p()", "DEFINE WRITE NONE WRITE"),
    ],
)
def test_effects_of_a_text(text, effects):
    assert [effect.name for effect in effects_of(text)] == effects.split()


@on_drivers(autocommit=True)
async def test_every_kind_of_statement_follows_its_context(raw, prefix):
    async def explicit(email):
        await raw.call("begin")
        await raw.run(ADD, [email])
        await raw.call("commit")

    async def switched(email):
        await raw.call("autocommit", False)
        await raw.run(ADD, [email])
        await raw.call("autocommit", True)

    async def spelled(email):
        for statement in ("START TRANSACTION", insert(email), "BEGIN", "ROLLBACK"):
            await raw.run(statement)

    writes = {
        "lone": lambda email: raw.run(ADD, [email]),
        "many": lambda email: raw.run(ADD, [[email]], method="executemany"),
        "query": lambda email: raw.call("query", insert(email).encode()),
        **{write.__name__: write for write in (explicit, switched, spelled)},
    }
    for name, write in writes.items():
        with rolled_back():
            await write(f"{prefix}undone")
        with accede.job():
            await write(f"{prefix}plain {name}")
        async with accede.transaction("test"):
            await write(prefix + name)
    assert kept(prefix) == {*writes, *(f"plain {name}" for name in writes)}


@on_drivers("asyncmy", autocommit=True, stmt_cache_size=8)
async def test_a_prepared_statement_follows_its_context(raw, prefix):
    prepared = await raw.connection.prepare(ADD.replace("%s", "?"))
    for n, write in enumerate([prepared.execute, lambda row: raw.run(ADD, row)]):
        async with accede.transaction("test"):
            await write([f"{prefix}{n}"])
        with rolled_back():
            await write([f"{prefix}undone"])
    assert kept(prefix) == {"0", "1"}


@on_drivers()
async def test_the_setting_follows_the_context_after_errors(raw, prefix):
    with rolled_back() as xid:
        with pytest.raises(raw.connection.ProgrammingError):
            await raw.run("SELECT * FROM missing")
        await raw.run(insert(f"{prefix}undone"))
        for refused in (accede.local(), accede.use_xid(XID)):
            with refused, pytest.raises(raw.connection.NotSupportedError, match="1235"):
                await raw.run(insert(f"{prefix}refused"))
        assert await raw.setting() == xid
        await raw.call("commit")
        with accede.local():
            assert await raw.setting() == "local"
    assert (await raw.setting(), kept(prefix)) == ("", set())


@on_drivers(autocommit=True)
async def test_a_connection_that_reconnects_is_told_again(raw, prefix):
    with rolled_back(), warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        for n in range(2):
            kill(*await raw.run("SELECT connection_id()"))
            await raw.call("ping", True)
            await raw.run(insert(f"{prefix}{n}"))
        assert kept(prefix) == {"0", "1"}
        kill(*await raw.run("SELECT connection_id()"))
        # With MYSQL_OPT_RECONNECT left on, one of these would succeed in a session without the XID.
        for _ in range(3):
            with pytest.raises(raw.connection.Error):
                await raw.run(insert(f"{prefix}lost"))
    assert kept(prefix) == set()


@on_drivers()
async def test_a_reconnection_does_not_hide_a_lost_write(raw, prefix):
    ignoring = warnings.catch_warnings(action="ignore", category=DeprecationWarning)
    with ignoring, still_open("broke"), accede.transaction("test"):
        await raw.run(insert(prefix))
        kill(*await raw.run("SELECT connection_id()"))
        # The C library refuses to reconnect in a transaction, but only once.
        with suppress(raw.connection.Error):
            await raw.call("ping", True)
        await raw.call("ping", True)
        await raw.call("commit")


@on_drivers(autocommit=True)
async def test_the_rest_of_a_transaction_is_refused_after_a_deadlock(raw, prefix):
    conflict = pytest.raises(raw.connection.OperationalError, match="1213")
    with accede.transaction("test"):
        await raw.call("begin")
        await raw.run(insert(prefix))
        with deadlock_with(prefix) as statement, conflict:
            await raw.run(statement)
        await raw.run("SHOW WARNINGS")
        with conflict:
            await raw.run(insert(f"{prefix}rest"))
        with conflict:
            await raw.call("commit")
        await raw.run(insert(f"{prefix}next"))
    assert kept(prefix) == {"next"}


@on_drivers("aiomysql", "asyncmy", autocommit=True)
async def test_a_cancellation_at_any_point_leaves_no_xid_behind(raw, prefix):
    for turns in range(1, 40, 3):
        with accede.use_xid(XID):
            task = asyncio.create_task(raw.run(READ))
        for _ in range(turns):
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
        await raw.call("ping", True)
        assert await raw.setting() == ""
        with accede.use_xid(OTHER_XID):
            assert await raw.setting() == OTHER_XID


@on_drivers("aiomysql", "asyncmy")
async def test_a_running_statement_is_pending_and_keeps_its_connection(raw, prefix):
    waiting = "SELECT 1 FROM information_schema.processlist WHERE state LIKE 'Waiting for table%'"
    with pymysql.connect(**mysql_login(MYSQL_DIRECT_URL)) as holder:
        holder.query("LOCK TABLES orders WRITE")
        with still_open("still running"):
            async with accede.transaction("test"):
                task = asyncio.create_task(raw.run("SELECT id FROM orders WHERE id = 1"))
                await asyncio.to_thread(wait_for, lambda: ask(waiting))
                with accede.local(), pytest.raises(raw.connection.InterfaceError, match="another"):
                    await raw.run(insert(prefix))
    assert await task == (1,)


@on_drivers()
async def test_only_a_write_makes_an_enclosing_transaction_pending(raw, prefix):
    await raw.run(READ)
    with accede.transaction("reads"):
        await raw.run(READ)
    async with accede.transaction("locks"):
        await raw.run(f"{READ} FOR UPDATE")
    await raw.run(READ)
    with still_open(), accede.transaction("writes"):
        await raw.run(insert(prefix))
        await raw.run(READ)
    with pytest.raises(raw.connection.OperationalError, match="1180"):
        await raw.call("commit")
    assert (await raw.setting(), kept(prefix)) == ("", set())


@pytest.mark.parametrize("driver", ["pymysql", "MySQLdb"])
def test_a_hooked_connection_closes_when_it_is_dropped(driver):
    async def main():
        raw = await Raw(driver).__aenter__()
        await raw.run(READ)
        return weakref.ref(accede.mysql.install(raw.connection))

    gc.disable()
    try:
        assert asyncio.run(main())() is None
    finally:
        gc.enable()


def test_mysqlclient_stops_reconnecting_by_itself_once_it_is_hooked():
    email, connection = unique(), MySQLdb.connect(**mysql_login(MYSQL_URL), autocommit=True)
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        connection.ping(True)
    with accede.mysql.install(connection), rolled_back():
        connection.cursor().execute(READ)
        kill(connection.thread_id())
        for _ in range(3):
            with suppress(MySQLdb.Error):
                connection.cursor().execute(insert(email))
    assert kept(email) == set()


def test_a_connection_inside_a_tracing_librarys_proxy():
    email, plain = unique(), MySQLdb.connect(**mysql_login(MYSQL_URL), autocommit=True)
    with accede.mysql.install(wrapt.ObjectProxy(plain)) as connection, rolled_back():
        connection.cursor().execute(insert(email))
        assert kept(email) == {""}
    assert kept(email) == set()


def test_a_value_from_before_the_hook_is_replaced():
    email = unique()
    with pymysql.connect(**mysql_login(MYSQL_URL), autocommit=True) as connection:
        with rolled_back() as xid:
            connection.query(f"SET accede.xid = '{xid}'")
            with accede.use_xid(None), pytest.raises(pymysql.NotSupportedError, match="has no XID"):
                accede.mysql.install(connection).query(insert(email))


def test_other_objects_are_refused():
    with pytest.raises(TypeError, match="not str"):
        accede.mysql.install(MYSQL_URL)


@on_drivers()
async def test_a_write_that_was_taken_back_is_not_pending(raw, prefix):
    async with accede.transaction("test"):
        await raw.run("SAVEPOINT early")
        await raw.run(insert(prefix))
        await raw.run("ROLLBACK TO early")
