"""`retry` around one call that runs several statements, of which one meets a conflict."""

from contextlib import closing, suppress

import django_project  # noqa: F401
import psycopg
import pytest
import sqlalchemy as sa
from django.db import OperationalError, connections
from engines import ASYNC, MYSQL_ASYNC, MYSQL_SYNC, SYNC, on_every_driver
from mysql_support import ask, on_drivers
from pymysql.constants.CLIENT import MULTI_STATEMENTS
from sqlalchemy.exc import DBAPIError
from support import DIRECT_URL, MYSQL_DIRECT_URL, PROXY_URL, direct, unique

import accede.sqlalchemy

ADD = "UPDATE balance SET version = version + one_unless(%(fails)s) WHERE id = %(key)s"
NAMED = sa.text(ADD % {"fails": ":fails", "key": ":key"})
SIGNALED = 1644


@pytest.fixture(autouse=True)
def a_signal_is_a_conflict(monkeypatch):
    """After a 1213, the proxy would first repeat the statement itself, for all of --lock-wait."""
    monkeypatch.setattr("accede._databases.errors._MYSQL_CONFLICTS", (SIGNALED,))


@pytest.fixture(scope="module", autouse=True)
def one_unless():
    ask(
        "CREATE FUNCTION one_unless(fails int) RETURNS int DETERMINISTIC NO SQL BEGIN "
        "IF fails THEN SIGNAL SQLSTATE '45000'; END IF; RETURN 1; END"
    )
    with psycopg.connect(DIRECT_URL, autocommit=True) as connection:
        connection.execute(
            "CREATE FUNCTION one_unless(fails int) RETURNS int LANGUAGE plpgsql AS "
            "'BEGIN IF fails = 1 THEN RAISE serialization_failure; END IF; RETURN 1; END'"
        )
        yield
        connection.execute("DROP FUNCTION one_unless")
    ask("DROP FUNCTION one_unless")


class Rows:
    """Two rows, of which one has a conflict in the first attempt."""

    def __init__(self, dialect="mysql", failing=1):
        self.url = MYSQL_DIRECT_URL if dialect == "mysql" else DIRECT_URL
        self.keys, self.failing = sorted([unique(), unique()]), failing
        returning = "" if dialect == "mysql" else " RETURNING id"
        direct(f"INSERT INTO balance VALUES (%s, 0), (%s, 0){returning}", *self.keys, url=self.url)

    def parameters(self):
        failing, self.failing = self.failing, None
        return [{"fails": int(n == failing), "key": key} for n, key in enumerate(self.keys)]

    def versions(self):
        query = "SELECT version FROM balance WHERE id IN (%s, %s) ORDER BY id"
        return [version for (version,) in direct(query, *self.keys, url=self.url)]


@on_drivers(autocommit=True)
async def test_a_partly_committed_batch_is_not_repeated(raw, prefix):
    async def add():
        await raw.run(ADD, rows.parameters(), method="executemany")

    conflict = pytest.raises(raw.connection.OperationalError, match=str(SIGNALED))
    rows = Rows()
    with accede.local(), conflict:
        await accede.retry(lambda: accede.retry(add))
    assert rows.versions() == [1, 0]
    rows = Rows()
    with pytest.raises(accede.RolledBackError, match="batch"), accede.transaction("test"), conflict:
        await accede.retry(add)
    assert rows.versions() == [0, 0]


@on_drivers(autocommit=True)
async def test_a_batch_that_has_left_nothing_is_repeated(raw, prefix):
    async def add():
        await raw.run(ADD, rows.parameters(), method="executemany")

    async def after_an_idempotent_write():
        await raw.run("DELETE FROM balance WHERE id = %s", [prefix])
        await add()

    async def in_a_local_transaction():
        await raw.call("begin")
        try:
            await add()
            await raw.call("commit")
        finally:
            await raw.call("rollback")

    async def retried():
        await accede.retry(add)

    for failing, work in enumerate([after_an_idempotent_write, in_a_local_transaction]):
        rows = Rows(failing=failing)
        # Under an XID, the proxy would take the signal for a failure that loses a write.
        async with accede.local():
            await accede.retry(work)
        assert rows.versions() == [1, 1]
    for retries, work in enumerate([add, retried]):
        rows, whole = Rows(), accede.transaction("test", retries=retries, undo_wait=60)(work)
        await (whole() if retries else accede.retry(whole))
        assert rows.versions() == [1, 1]


@on_drivers(autocommit=True, client_flag=MULTI_STATEMENTS)
async def test_a_text_is_repeated_unless_it_has_committed_a_write(raw, prefix):
    async def add():
        cursor = await raw.call("cursor")
        statements = [ADD % {**it, "key": repr(it["key"])} for it in rows.parameters()]
        try:
            await raw.done(cursor.execute(text.format(*statements)))
            while await raw.done(cursor.nextset()):
                pass
        finally:
            await raw.call("rollback")

    for text, failing, versions in [
        ("{}; {}", 1, [1, 0]),
        ("BEGIN; {}; COMMIT; {}", 1, [1, 0]),
        ("SET @a = 1; {}; {}", 0, [1, 1]),
        ("BEGIN; {}; {}; COMMIT", 1, [1, 1]),
    ]:
        rows = Rows(failing=failing)
        with accede.local(), suppress(raw.connection.OperationalError):
            await accede.retry(add)
        assert rows.versions() == versions, text


def retry_in_autocommit(engine, statement, rows, **options):
    def add():
        with engine.connect() as connection:
            # With pg8000, the pool's ping leaves a transaction open.
            connection.connection.rollback()
            connection.execution_options(isolation_level="AUTOCOMMIT", **options)
            connection.execute(statement, rows.parameters())

    # Under an XID, MySQL's proxy would take the signal for a failure that loses a write.
    is_local = engine.name == "mysql" and rows.failing == 0
    try:
        (accede.local if is_local else accede.transaction("test", undo_wait=60))(accede.retry)(add)
    except DBAPIError as error:
        if not any(it in str(error.orig) for it in (str(SIGNALED), "serialization_failure")):
            raise


def check_sqlalchemy(engine, prefix):
    is_atomic = engine.driver in ("psycopg", "asyncpg")
    for failing in (0, 1):
        retry_in_autocommit(engine, NAMED, rows := Rows(engine.name, failing))
        assert rows.versions() == ([1, 1] if is_atomic or failing == 0 else [0, 0])


test_sqlalchemy = on_every_driver(check_sqlalchemy, drivers=SYNC + ASYNC + MYSQL_SYNC + MYSQL_ASYNC)


@on_every_driver
def test_sqlalchemys_pages_of_inserts(engine, prefix):
    columns = sa.Column("account", sa.Text), sa.Column("version", sa.Integer)
    ledger = sa.Table("ledger", sa.MetaData(), *columns)
    version = sa.func.one_unless(sa.bindparam("fails", type_=sa.Integer))
    add = ledger.insert().values(account=sa.bindparam("key"), version=version).returning(ledger)
    for failing, count in enumerate([2, 0]):
        rows = Rows(engine.name, failing)
        retry_in_autocommit(engine, add, rows, insertmanyvalues_page_size=1)
        assert len(direct("SELECT 1 FROM ledger WHERE account = ANY(%s)", rows.keys)) == count


def test_sqlalchemys_pages_of_updates():
    url = sa.make_url(PROXY_URL).set(drivername="postgresql+psycopg2")
    options = {"executemany_mode": "values_plus_batch", "executemany_batch_page_size": 1}
    engine = sa.create_engine(url, poolclass=sa.NullPool, **options)
    check_sqlalchemy(accede.sqlalchemy.install(engine), unique())


@pytest.mark.parametrize(("alias", "versions"), [("mysql", [0, 0]), ("default", [1, 1])])
def test_django(alias, versions):
    rows = Rows(alias)
    with closing(connections[alias]) as db, suppress(OperationalError), accede.transaction("test"):
        accede.retry(lambda: db.cursor().executemany(ADD, rows.parameters()))
    assert rows.versions() == versions
