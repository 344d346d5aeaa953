import inspect
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import asyncpg
import django_project
import httpx
import psycopg
import pytest
from action_support import actions, callback
from django.db import connection as django_connection
from django.db import connections
from django.db.transaction import atomic
from engines import make_engine
from mysql_support import Raw
from sqlalchemy import create_engine, make_url, text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session
from support import (
    DIRECT_URL,
    HELD_DIRECT_URL,
    HELD_URL,
    MARIADB_URL,
    MYSQL_DIRECT_URL,
    PROXY_URL,
    REQUIRED,
    SETTINGS,
    connect,
    emails,
    ended,
    insert,
    rolled_back,
    unique,
)

import accede
import accede.asyncpg
import accede.psycopg
from accede import RefusedError, UsageError

pytestmark = pytest.mark.usefixtures("receiver")


def plain_engine(url, driver, **options):
    return create_engine(make_url(url).set(drivername=driver), **options)


MARIADB = plain_engine(MARIADB_URL, "mysql+pymysql")
DIRECT, HELD = (plain_engine(url, "postgresql+psycopg") for url in (DIRECT_URL, HELD_DIRECT_URL))
MYSQL = plain_engine(MYSQL_DIRECT_URL, "mysql+pymysql")
ENGINES = [DIRECT, HELD, MYSQL]


@pytest.fixture(scope="module", autouse=True)
def engines_are_closed():
    yield
    for engine in ENGINES:
        engine.dispose()


# Each stack runs a statement in a local transaction, if the fence lets it.


def in_sqlalchemy(driver, url=None):
    engine = MARIADB if driver == "mariadb" else make_engine(driver, url=url)
    ENGINES.append(engine)

    def fenced(call, statement):
        with Session(engine) as session, session.begin():
            if call.fence(session):
                session.execute(text(statement))

    return fenced


def in_async_sqlalchemy(driver):
    async def fenced(call, statement):
        engine = make_engine(driver)
        try:
            async with AsyncSession(engine) as session, session.begin():
                if await call.fence_async(session):
                    await session.execute(text(statement))
        finally:
            await engine.dispose()

    return fenced


def in_django(alias):
    def fenced(call, statement):
        with atomic(alias), connections[alias].cursor() as cursor:
            if call.fence(django_connection if alias == "default" else alias):
                cursor.execute(statement)

    return fenced


def in_psycopg(call, statement):
    with connect(row_factory=psycopg.rows.dict_row) as connection:
        if call.fence(connection):
            connection.execute(statement)


async def in_async_psycopg(call, statement):
    async with await psycopg.AsyncConnection.connect(PROXY_URL, options=REQUIRED) as connection:
        if await call.fence_async(accede.psycopg.install(connection)):
            await connection.execute(statement)


async def in_asyncpg(call, statement):
    options = {"min_size": 1, "max_size": 1, "server_settings": SETTINGS}
    async with asyncpg.create_pool(PROXY_URL, **options) as pool:
        async with accede.asyncpg.install(pool).acquire() as connection, connection.transaction():
            if await call.fence_async(connection):
                await connection.execute(statement)


def in_mysql_driver(driver):
    async def fenced(call, statement):
        async with Raw(driver) as raw:
            fence = call.fence_async if driver == "asyncmy" else call.fence
            if await raw.done(fence(raw.connection)):
                await raw.run(statement)
            await raw.call("commit")

    return fenced


STACKS = {
    "sqlalchemy-mysql": in_sqlalchemy("mysqldb"),
    "aiomysql-mysql": in_async_sqlalchemy("aiomysql"),
    **{f"{driver}-mysql": in_mysql_driver(driver) for driver in ("pymysql", "asyncmy")},
    **{f"sqlalchemy-{it}": in_sqlalchemy(it) for it in ("psycopg2", "pg8000", "mariadb")},
    "sqlalchemy-held": in_sqlalchemy("psycopg", HELD_URL),
    "sqlalchemy-asyncpg": in_async_sqlalchemy("asyncpg"),
    **{f"django-{alias}": in_django(alias) for alias in ("default", "mariadb", "mysql")},
    "psycopg": in_psycopg,
    "psycopg-async": in_async_psycopg,
    "asyncpg": in_asyncpg,
}


class Reservation:
    """An action whose handlers append to the ledger: 1 for run, 2 for confirm, 3 for cancel."""

    def __init__(self, stack, confirms=True):
        self._stack, self._account = stack, unique()
        self._xid = f"{random.Random(self._account).getrandbits(62) + 1:016x}"
        self.action = actions.action(unique())(self._handler(1))
        self.action.cancel(self._handler(3))
        if confirms:
            self.action.confirm(self._handler(2))

    def run(self):
        """As a caller would, but at a moment of the test's choice."""
        self.action._handlers["run"].run(self.action._call_for("run", self._xid, 1), None)

    def deliver(self, direction):
        headers, body = callback(self.action.name, direction, xid=self._xid)
        with httpx.Client(transport=httpx.WSGITransport(actions.wsgi())) as client:
            return client.post("http://service/", headers=headers, content=body).status_code

    def effects(self):
        engines = {"mariadb": MARIADB, "mysql": MYSQL, "held": HELD}
        with engines.get(self._stack.partition("-")[2], DIRECT).connect() as connection:
            query = f"SELECT version FROM ledger WHERE account = '{self._account}' ORDER BY id"
            return connection.scalars(text(query)).all()

    def _handler(self, number):
        fenced = STACKS[self._stack]
        statement = f"INSERT INTO ledger (account, version) VALUES ('{self._account}', {number})"

        async def handle_async(call):
            await fenced(call, statement)

        is_async = inspect.iscoroutinefunction(fenced)
        return handle_async if is_async else lambda call: fenced(call, statement)


@pytest.mark.parametrize("stack", STACKS)
def test_each_handler_takes_effect_once_and_in_order(stack):
    confirmed = Reservation(stack)
    assert confirmed.deliver("confirm") == 410
    for _ in range(2):
        confirmed.run()
        assert confirmed.deliver("confirm") == 204
    assert confirmed.effects() == [1, 2]

    for confirms in (True, False):
        canceled = Reservation(stack, confirms)
        canceled.run()
        canceled.run()
        assert [canceled.deliver("compensate") for _ in range(2)] == [204, 204]
        assert canceled.effects() == [1, 3]

    overtaken = Reservation(stack)
    assert [overtaken.deliver("compensate") for _ in range(2)] == [204, 204]
    assert overtaken.deliver("confirm") == 410
    for late in (overtaken, canceled):
        with pytest.raises(RefusedError, match="canceled before it ran"):
            late.run()
    assert overtaken.effects() == []


@pytest.mark.parametrize("stack", ["psycopg", "sqlalchemy-mariadb", "sqlalchemy-mysql"])
def test_run_that_races_with_its_cancels_is_undone_once_or_refused(stack):
    with ThreadPoolExecutor(3) as threads:
        for n in range(6):
            race = Reservation(stack)
            jobs = [(race.deliver, "compensate")] * 2
            jobs.insert(n % 3, (race.run,))
            ran = [threads.submit(*job) for job in jobs].pop(n % 3)
            error = ran.exception()
            assert race.deliver("compensate") == 204
            assert race.effects() == ([] if isinstance(error, RefusedError) else [1, 3])


@pytest.mark.parametrize(
    "stack", ["django-default", "sqlalchemy-held", "sqlalchemy-mariadb", "django-mysql"]
)
def test_fenced_action_follows_the_decision(stack):
    reservation = Reservation(stack)
    with accede.transaction("test") as xid:
        reservation.action()
    ended(xid)
    with rolled_back():
        reservation.action()
    assert reservation.effects() == [1, 2, 1, 3]


@pytest.mark.parametrize("alias", ["default", "mariadb", "mysql"])
def test_run_inside_djangos_atomic_has_a_local_transaction_of_its_own(alias):
    reservation, email = Reservation(f"django-{alias}"), unique()
    with accede.transaction("test") as xid, atomic(), atomic("mariadb"), atomic("mysql"):
        django_project.create(f"{email}before")
        reservation.action()
        assert reservation.effects() == [1]
        django_project.create(f"{email}after")
    ended(xid)
    assert (reservation.effects(), emails(email)) == ([1, 2], {"before", "after"})


def test_run_that_needs_a_row_of_its_callers_atomic_fails_instead_of_hanging(monkeypatch):
    monkeypatch.setattr("accede.django._sql._LOCK_TIMEOUT", "-c lock_timeout=50")
    first = django_project.Customer.objects.filter(email="c1")
    with pytest.raises(Exception, match="lock timeout"), accede.transaction("test"), atomic():
        first.select_for_update().get()
        call_once(lambda call: first.update(email="c1"))


def call_once(run):
    action = actions.action(unique())(run)
    action.cancel(lambda call: None)
    action()


@contextmanager
def refused(reason, error=UsageError):
    with pytest.raises(error, match=reason), accede.transaction("test"):
        yield


def test_connection_that_cannot_fence_is_refused():
    sqlite = create_engine("sqlite://")
    autocommitting = plain_engine(MARIADB_URL, "mysql+pymysql", isolation_level="AUTOCOMMIT")
    with connect(autocommit=True) as raw, autocommitting.connect() as wrapped:
        for connection in (raw, wrapped, "default"):
            with refused("autocommit"):
                call_once(lambda call, _, it=connection: call.fence(it))
    with refused("is to sqlite"), sqlite.connect() as connection:
        call_once(lambda call: call.fence(connection))
    with refused("fence_async", TypeError):
        call_once(lambda call: call.fence(AsyncSession()))
    with refused("not a Engine", TypeError):
        call_once(lambda call: call.fence(sqlite))


def test_fence_in_the_callers_local_transaction_or_without_a_commit_fails_the_action():
    with refused("open before the handler began"), connect() as connection:
        connection.execute("SELECT 1")
        call_once(lambda call: call.fence(connection))
    with refused("without committing"), MARIADB.connect() as connection:
        call_once(lambda call: call.fence(connection))

    def forgets_to_commit(call):
        with Session(engine) as session:
            call.fence(session)
            session.execute(text(insert(unique())))

    for engine in map(make_engine, ("psycopg2", "pymysql")):
        with refused("without committing"):
            call_once(forgets_to_commit)
        with refused("open before the handler began"), engine.connect() as connection:
            connection.scalar(text("SELECT count(*) FROM customer"))
            call_once(lambda call: call.fence(connection))
        engine.dispose()


def test_missing_table_says_how_to_create_it():
    for url, database in ((DIRECT.url, "postgres"), (MARIADB.url, "mysql")):
        ENGINES.append(engine := create_engine(url.set(database=database)))
        with refused("accede schema create"), engine.connect() as connection:
            call_once(lambda call: call.fence(connection))
