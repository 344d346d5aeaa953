"""A hooked connection to the database itself, without the capture, never writes under an XID."""

import asyncio
import io
import re
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path

import asyncpg
import django_project  # noqa: F401
import psycopg
import psycopg2
import pymysql
import pytest
from django.db import NotSupportedError, connections
from engines import MYSQL_ASYNC, MYSQL_SYNC, make_engine, on_every_driver
from mysql_support import ask
from pymysql.constants.CLIENT import MULTI_STATEMENTS
from sqlalchemy import text
from sqlalchemy.exc import DBAPIError
from support import (
    DIRECT_URL,
    HELD_DIRECT_URL,
    MARIADB_URL,
    MYSQL_DIRECT_URL,
    XID,
    connect,
    direct,
    insert,
    mysql_login,
    unique,
)

import accede.asyncpg
import accede.mysql

ADD, READ = "INSERT INTO visit VALUES ('refused')", "SELECT count(*) FROM visit"
WRITES = [ADD, "SELECT add_visit()", "SELECT * FROM adding_visit"]
OWN_WRITES = {
    "postgresql": [
        f"EXPLAIN ANALYZE {ADD}",
        "SELECT 1 INTO copied",
        "EXPLAIN ANALYZE SELECT 1 INTO copied",
        f"/* /* */ SHOW */ {ADD}",
        "EXECUTE adding",
    ],
    "mysql": [
        "SELECT `add_visit` () FOR UPDATE",
        "SELECT /*! add_visit */ () FOR UPDATE",
        f"COMMIT; {ADD}",
        "DO add_visit()",
        "SET @n = add_visit(), `autocommit` = 1",
        "SET STATEMENT tx_read_only = 0 FOR SELECT add_visit()",
    ],
}
SCRIPTS = [
    "SELECT 1; SELECT add_visit()",
    r"SELECT $a$'$a$, E'\'', 1 AS a$$; END; SELECT add_visit() -- '$$",
]
refused = partial(pytest.raises, match="connect to accede proxy")


@pytest.fixture(scope="module", autouse=True)
def visits():
    def define(run, body):
        run("CREATE TABLE visit (kind text)")
        run(f"CREATE FUNCTION add_visit() RETURNS int {body}")
        run("CREATE VIEW adding_visit AS SELECT add_visit() AS n")

    with psycopg.connect(HELD_DIRECT_URL, autocommit=True) as connection:
        define(connection.execute, f"LANGUAGE sql AS $$ {ADD} RETURNING 1 $$")
        define(ask, f"DETERMINISTIC BEGIN {ADD}; RETURN 1; END")
        yield
        for name in ("VIEW adding_visit", "FUNCTION add_visit", "TABLE visit"):
            connection.execute(f"DROP {name}")
            ask(f"DROP {name}")


@pytest.fixture
def guarded(monkeypatch):
    """The servers claim to be read-only, as to a session that overrides that. The guard remains."""
    monkeypatch.setattr("accede._databases.connection.Link.is_read_only", True)
    monkeypatch.setattr("accede._databases.bypass._MYSQL_READ_ONLY", "SELECT 1")


@contextmanager
def under_xid():
    """A refusal also makes the transaction roll back."""
    with suppress(accede.RolledBackError), accede.use_xid(XID):
        yield


def shared_statements(section):
    """Returns the section's setup, and its statements with their verdicts."""
    table = (Path(__file__).parents[2] / "testing/direct-statements.txt").read_text()
    lines = re.findall(r"^(\w+) +(.*)", table.split(f"[{section}]")[1].split("\n[")[0], re.M)
    setup = [statement for verdict, statement in lines if verdict == "setup"]
    return setup, [line for line in lines if line[0] != "setup"]


def connect_mariadb(autocommit):
    options = {"autocommit": autocommit, "client_flag": MULTI_STATEMENTS, "ssl_disabled": True}
    return accede.mysql.install(pymysql.connect(**mysql_login(MARIADB_URL), **options))


@pytest.mark.parametrize("autocommit", [True, False])
@pytest.mark.parametrize(
    ("section", "url", "open_connection"),
    [
        ("postgresql", DIRECT_URL, partial(connect, DIRECT_URL)),
        ("mysql", MARIADB_URL, connect_mariadb),
    ],
    ids=["postgresql", "mysql"],
)
def test_the_shared_statements(section, url, open_connection, autocommit):
    def verdict_on(statement):
        try:
            with under_xid():
                connection.cursor().execute(statement)
                connection.commit()
        except connection.NotSupportedError as error:
            # Whatever the refusal has left behind must be harmless.
            connection.commit()
            return "refused" if "connect to accede proxy" in str(error) else error
        return "runs"

    setup, expected = shared_statements(section)
    with closing(open_connection(autocommit=autocommit)) as connection:
        for statement in setup:
            connection.cursor().execute(statement)
        connection.commit()
        assert [(verdict_on(statement), statement) for _, statement in expected] == expected
    assert not direct("SELECT 1 FROM ledger WHERE account = 'direct'", url=url)


def test_plain_selects_run_where_no_guard_can(guarded):
    with connect(HELD_DIRECT_URL) as connection, under_xid():
        with connection.pipeline():
            assert connection.execute("SELECT abs(%s)", [-1]).fetchone() == (1,)
        with connection.cursor("held", withhold=True) as cursor:
            assert cursor.execute("SELECT 1").fetchone() == (1,)
    with closing(connect_mariadb(autocommit=True)) as connection, under_xid():
        connection.cursor().execute("SELECT 1; SELECT 2")


def test_sql_that_is_nested_in_a_template_string_is_checked(guarded):
    value, script = "; END; --", t"; END; SELECT add_visit()"
    with connect(HELD_DIRECT_URL, autocommit=True) as connection:
        with under_xid():
            assert connection.execute(t"SELECT {value}").fetchone() == (value,)
        with under_xid(), refused(psycopg.NotSupportedError):
            connection.execute(t"SELECT 1 {script:q}")
        call = psycopg.sql.SQL("add_visit()")
        with under_xid(), refused(psycopg.NotSupportedError), connection.pipeline():
            connection.execute(t"SELECT {call:q}")
    assert count("refused") == 0


def count(kind, url=HELD_DIRECT_URL):
    return direct(f"{READ} WHERE kind = %s", kind, url=url)[0][0]


def check_writes(engine, prefix):
    url = MYSQL_DIRECT_URL if engine.name == "mysql" else HELD_DIRECT_URL
    own = text(ADD.replace("refused", prefix))
    if engine.name == "postgresql":
        with engine.begin() as db:
            db.execute(text(f"PREPARE adding AS {ADD}"))
    for level in ("READ COMMITTED", "AUTOCOMMIT"):
        with engine.connect().execution_options(isolation_level=level) as db:
            # With pg8000, the pool's ping leaves a transaction open.
            db.connection.rollback()
            for write in WRITES + OWN_WRITES[engine.name]:
                db.execute(text(READ))
                with under_xid(), refused(DBAPIError):
                    db.execute(text(write))
                    db.commit()
                with suppress(Exception):
                    db.connection.commit()
                db.rollback()
            for read in (READ, "SELECT 1"):
                with under_xid():
                    assert db.scalar(text(read)) is not None
                    accede.local(db.execute)(own)
            db.commit()
    assert (count("refused", url), count(prefix, url)) == (0, 4)


with_guard = pytest.mark.usefixtures("guarded")
test_postgresql = with_guard(on_every_driver(check_writes, HELD_DIRECT_URL))
test_mysql = with_guard(on_every_driver(check_writes, MYSQL_DIRECT_URL, MYSQL_SYNC + MYSQL_ASYNC))


@with_guard
@partial(on_every_driver, url=HELD_DIRECT_URL)
def test_a_cursor_on_the_server(engine, prefix):
    with under_xid(), engine.begin() as db:
        db.execute(text("SET TRANSACTION READ WRITE"))
        db.execution_options(yield_per=2)
        assert db.scalars(text("SELECT generate_series(1, 3)")).all() == [1, 2, 3]
        with refused(Exception):
            db.scalars(text("SELECT add_visit()")).all()
    assert count("refused") == 0


@pytest.mark.parametrize("autocommit", [True, False])
def test_the_other_paths_of_psycopg(autocommit, guarded):
    def copy(statement):
        with cursor.copy(statement) as rows:
            return list(rows)

    with connect(HELD_DIRECT_URL, autocommit=autocommit) as connection, under_xid():
        cursor = connection.cursor()
        assert copy("COPY (SELECT 1) TO STDOUT") == [b"1\n"]
        assert list(cursor.stream("SELECT 1")) == [(1,)]
        for write in [
            *(partial(cursor.execute, script) for script in SCRIPTS),
            lambda: copy("COPY visit FROM STDIN"),
            lambda: copy("COPY (SELECT add_visit()) TO STDOUT"),
            lambda: cursor.executemany("SELECT add_visit()", [[]]),
        ]:
            with refused(psycopg.errors.FeatureNotSupported):
                write()
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            list(cursor.stream("SELECT add_visit()"))
    assert count("refused") == 0


def test_the_other_paths_of_psycopg2(guarded):
    engine = make_engine("psycopg2", url=HELD_DIRECT_URL)
    with engine.begin() as db, under_xid():
        cursor = db.connection.cursor
        for write in [
            lambda: cursor().callproc("add_visit"),
            lambda: cursor().copy_from(io.StringIO("refused"), "visit"),
            lambda: cursor().execute(query="COMMIT; SELECT add_visit()"),
            lambda: cursor("held", withhold=True).execute("SELECT add_visit()"),
        ]:
            with refused(psycopg2.NotSupportedError) as raised:
                write()
            assert raised.value.pgcode == "0A000"
    engine.dispose()
    assert count("refused") == 0


def test_a_pool_of_asyncpg_without_a_statement_cache(guarded):
    async def main():
        pool = asyncpg.create_pool(HELD_DIRECT_URL, min_size=1, max_size=1, statement_cache_size=0)
        async with accede.asyncpg.install(await pool):
            with under_xid():
                assert await pool.fetchval("SELECT $1::int", 1) == 1
                with refused(asyncpg.FeatureNotSupportedError):
                    await pool.copy_records_to_table("visit", records=[["refused"]])

    asyncio.run(main())


def test_the_capture_refuses_an_unhooked_write_but_no_later_local_one(guarded):
    with closing(connect(DIRECT_URL)) as connection:
        with under_xid():
            connection.execute("SELECT 1")
            connection.commit()
            assert b"accede" in connection.pgconn.exec_(insert(unique()).encode()).error_message
            connection.execute("SELECT 1")
        for _ in range(2):
            accede.local(connection.execute)(insert(unique()))
            connection.rollback()


def test_an_alias_of_django_for_mysql(monkeypatch):
    with closing(connections["mariadb"]) as connection:
        connection.close()
        for name, value in mysql_login(MYSQL_DIRECT_URL).items():
            monkeypatch.setitem(connection.settings_dict["OPTIONS"], name, value)
        with under_xid(), refused(NotSupportedError):
            connection.cursor().execute("SELECT add_visit()")


@pytest.mark.parametrize(
    ("driver", "url", "setting"),
    [
        ("psycopg", HELD_DIRECT_URL, "SET default_transaction_read_only = on"),
        ("pymysql", MYSQL_DIRECT_URL, "SET SESSION TRANSACTION READ ONLY"),
    ],
    ids=["postgresql", "mysql"],
)
def test_a_read_is_refused_unless_the_server_is_read_only(driver, url, setting):
    engine = make_engine(driver, url=url)
    with engine.connect() as writable, engine.connect() as read_only:
        read_only.execute(text(setting))
        with accede.transaction("test"):
            read_only.execute(text(READ))
        with refused(DBAPIError), accede.transaction("test"):
            writable.execute(text(READ))
    engine.dispose()


def test_a_standby_gets_no_setting_and_no_write_in_case_it_was_just_promoted(monkeypatch):
    monkeypatch.setattr("accede._databases.connection.Link.is_standby", True)
    with connect(HELD_DIRECT_URL) as connection, under_xid():
        assert connection.execute("SELECT current_setting('accede.xid', true)").fetchone() != (XID,)
        with refused(psycopg.errors.FeatureNotSupported):
            connection.execute(ADD)
