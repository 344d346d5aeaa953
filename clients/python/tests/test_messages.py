import asyncio
import os
import subprocess
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from datetime import UTC, datetime
from functools import partial
from urllib.parse import urlsplit

import django_project  # noqa: F401
import pytest
from django.core.handlers.wsgi import WSGIRequest
from django.db import DatabaseError, connections
from django.db.transaction import atomic
from engines import MYSQL_ASYNC
from sqlalchemy import (
    Column,
    Integer,
    LargeBinary,
    NullPool,
    Text,
    create_engine,
    event,
    make_url,
    text,
)
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, declarative_base, scoped_session, sessionmaker
from standardwebhooks import Webhook
from support import (
    MARIADB_URL,
    MYSQL_URL,
    OTHER_SECRET,
    PROXY_URL,
    RECEIVER,
    SECRETS,
    XID,
    AbortError,
    direct,
    ended,
    insert,
    rolled_back,
    unique,
    wait_for,
    wsgi_server,
)
from werkzeug import Request, Response

import accede.django
from accede import MessageError, VerificationError, Verifier
from accede.sqlalchemy import install, publish, publish_async, receive, receive_async, record

VERIFIER = Verifier(SECRETS)
AWKWARD = 'C:\\tmp \\x41 "quoted" it\'s %41 %s :name + \n\u00e9\u4e16\U0001f600'
Base = declarative_base()


class Account(Base):
    __tablename__ = "balance"
    id, version = Column(Text, primary_key=True), Column(Integer)


class AccedeOutbox(Base):
    """As a user would map it. SQLAlchemy flushes it before Account, in the order of the names."""

    __tablename__ = "accede_outbox"
    id, topic = Column(Integer, primary_key=True), Column(Text)
    ordering_key, body = Column(Text), Column(LargeBinary)


def cli(*arguments):
    command = [os.environ["ACCEDE_TEST_DAEMON"], *arguments]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def engine_for(driver, **options):
    url = make_url(MARIADB_URL if "mysql" in driver else PROXY_URL).set(drivername=driver)
    create = create_async_engine if "async" in driver else create_engine
    engine = create(url, poolclass=NullPool, **options)
    return engine if "mysql" in driver else install(engine)


def proxied(driver):
    create = create_async_engine if driver in MYSQL_ASYNC else create_engine
    return install(
        create(make_url(MYSQL_URL).set(drivername=f"mysql+{driver}"), poolclass=NullPool)
    )


POSTGRES, MARIADB = engine_for("postgresql+psycopg"), engine_for("mysql+pymysql")


@pytest.fixture(scope="module")
def subscribe():
    """`subscribe(handle)` returns a new topic, whose requests go to `handle(topic, request)`."""
    handlers = {}

    @Request.application
    def app(request):
        topic = request.path[1:]
        try:
            return Response(status=handlers[topic](topic, request) or 204)
        except AbortError:
            return Response(status=500)

    def subscribe(handle):
        topic = unique()
        handlers[topic] = handle
        cli("subscription", "add", topic, topic, "--url", f"{RECEIVER}/{topic}")
        return topic

    with wsgi_server(app, urlsplit(RECEIVER).port):
        yield subscribe


def collect(subscribe):
    """Returns a new topic, and the messages that have arrived on it by their ids."""
    arrived = {}

    def handle(topic, request):
        message = VERIFIER.message(request.headers, request.get_data())
        arrived.setdefault(message.id, message)

    return subscribe(handle), arrived


# Each stack is a context manager for a transaction. It yields three functions: to run SQL, to
# publish, and to receive a request.


def rows_of(result):
    return result.all() if result.returns_rows else None


@contextmanager
def in_sqlalchemy(engine, session=True):
    with Session(engine) if session else engine.connect() as local, local.begin():
        yield (
            lambda sql: rows_of((local.connection() if session else local).execute(text(sql))),
            partial(publish, local),
            lambda name, request: receive(local, VERIFIER, name, request.headers, request.data),
        )


@contextmanager
def in_asyncio(create_engine):
    with asyncio.Runner() as runner:
        run, session = runner.run, AsyncSession(create_engine())
        try:
            yield (
                lambda sql: rows_of(run(session.execute(text(sql)))),
                lambda *given, **named: run(publish_async(session, *given, **named)),
                lambda name, request: run(
                    receive_async(session, VERIFIER, name, request.headers, request.data)
                ),
            )
            run(session.commit())
        finally:
            run(session.close())


@contextmanager
def in_django(alias):
    try:
        scope = accede.local() if alias == "default" else nullcontext()
        with scope, atomic(alias), connections[alias].cursor() as cursor:

            def run(sql):
                cursor.execute(sql)
                return cursor.description and cursor.fetchall()

            yield (
                run,
                partial(accede.django.publish, using=alias),
                lambda name, request: accede.django.receive(
                    VERIFIER, name, WSGIRequest(request.environ), using=alias
                ),
            )
    finally:
        connections.close_all()


STACKS = {
    "session": partial(in_sqlalchemy, POSTGRES),
    "psycopg2-connection": partial(in_sqlalchemy, engine_for("postgresql+psycopg2"), False),
    "asyncpg": partial(in_asyncio, partial(engine_for, "postgresql+asyncpg")),
    "session-mysql": partial(in_sqlalchemy, proxied("mysqldb")),
    "asyncmy": partial(in_asyncio, partial(proxied, "asyncmy")),
    "django-mysql": partial(in_django, "mysql"),
    "session-mariadb": partial(in_sqlalchemy, MARIADB),
    "django": partial(in_django, "default"),
    "django-direct": partial(in_django, "direct"),
    "django-mariadb": partial(in_django, "mariadb"),
}


def check_ledger(subscribe, stack):
    accounts, requests, duplicates = [unique(), unique()], [], []

    def handle(topic, request):
        is_first = request.headers["accede-attempt"] == "1"
        with stack() as (sql, _, take):
            if not (message := take(topic, request)):
                duplicates.append(request.headers["webhook-id"])
                return 204
            requests.append(message)
            version = message.json()["version"]
            sql(f"INSERT INTO ledger (account, version) VALUES ('{message.key}', {version})")
            if version == 1 and is_first:
                raise AbortError
        # As if the response were lost after the commit.
        return 500 if version == 2 and is_first else 204

    @accede.job
    def send(n):
        account, commits = accounts[n % 2], n % 3 != 0
        with suppress(AbortError), stack() as (sql, send, _):
            sql(f"UPDATE balance SET version = version + 1 WHERE id = '{account}'")
            [(version,)] = sql(f"SELECT version FROM balance WHERE id = '{account}'")
            body = {"version": version if commits else -1, "text": AWKWARD}
            id_ = send(topic, body, key=account, headers={"note": AWKWARD})
            if not commits:
                raise AbortError
            return id_

    def ledger(account):
        with stack() as (sql, _, _):
            rows = sql(f"SELECT version FROM ledger WHERE account = '{account}' ORDER BY id")
        return [version for (version,) in rows]

    topic = subscribe(handle)
    with accede.job(), stack() as (sql, _, _):
        sql(f"INSERT INTO balance VALUES ('{accounts[0]}', 0), ('{accounts[1]}', 0)")
    with ThreadPoolExecutor(4) as threads:
        ids = set(threads.map(send, range(12))) - {None}
    wait_for(lambda: {message.id for message in requests} >= ids)
    for account in accounts:
        wait_for(lambda account=account: 4 in ledger(account))
        assert ledger(account) == [1, 2, 3, 4]
    assert len(duplicates) >= 2
    for message in requests:
        assert (message.topic, message.json()["text"]) == (topic, AWKWARD)
        assert message.headers == {"note": AWKWARD, "content-type": "application/json"}


@pytest.mark.parametrize("stack", STACKS)
def test_committed_messages_take_effect_once_and_in_order(subscribe, stack):
    check_ledger(subscribe, STACKS[stack])


@pytest.mark.parametrize("stack", ["session-mysql", "asyncmy", "django-mysql"])
def test_on_mysql_a_message_and_its_record_follow_the_global_decision(subscribe, stack):
    (topic, arrived), body = collect(subscribe), bytes(range(256))
    for commits in (False, True):
        with suppress(AbortError), accede.transaction("test") as xid:
            with STACKS[stack]() as (_, send, _):
                id_ = send(topic, body, key="same", headers={"note": AWKWARD})
            if not commits:
                raise AbortError
        ended(xid)
    wait_for(lambda: id_ in arrived)
    assert [(it.body, it.headers) for it in arrived.values()] == [(body, {"note": AWKWARD})]

    def is_new():
        with proxied("pymysql").begin() as connection:
            return record(connection, id_, topic)

    with rolled_back():
        assert [is_new(), is_new()] == [True, False]
    assert [accede.transaction("test")(is_new)() for _ in range(2)] == [True, False]


def test_on_mysql_an_object_may_change_after_publish_in_a_global_transaction(subscribe):
    (topic, arrived), key = collect(subscribe), unique()
    for commits in (False, True):
        with suppress(AbortError), accede.transaction("test") as xid:
            with Session(proxied("pymysql")) as session, session.begin():
                id_ = publish(session, topic, "", key=key)
                session.add(Account(id=key, version=0))
            if not commits:
                raise AbortError
        ended(xid)
    with accede.job(), Session(proxied("pymysql")) as session, session.begin():
        last = publish(session, topic, "", key=key)
    wait_for(lambda: last in arrived)
    assert list(arrived) == [id_, last]


def test_on_mysql_only_a_handler_writes_without_a_mark():
    with proxied("pymysql").connect() as connection:
        with connection.begin():
            assert record(connection, str(uuid.uuid4()), "s")
            connection.execute(text(insert(unique())))
        with pytest.raises(DBAPIError, match="1235"):
            connection.execute(text(insert(unique())))
        connection.rollback()
        with accede.local(), connection.begin():
            publish(connection, "t", "")


def test_sqlite(subscribe, tmp_path, monkeypatch):
    path = tmp_path / "shop.db"
    cli("schema", "create", f"sqlite://{path}")
    engine = create_engine(f"sqlite:///{path}", poolclass=NullPool)
    with in_sqlalchemy(engine) as (sql, _, _):
        sql("CREATE TABLE balance (id text, version int)")
        sql("CREATE TABLE ledger (id integer PRIMARY KEY, account text, version int)")
    # The connections of new threads read this.
    monkeypatch.setitem(connections.settings["sqlite"], "NAME", str(path))
    command = [os.environ["ACCEDE_TEST_DAEMON"], "relay", f"sqlite://{path}"]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as relay:
        try:
            check_ledger(subscribe, partial(in_sqlalchemy, engine))
            with ThreadPoolExecutor(1) as thread:
                thread.submit(check_ledger, subscribe, partial(in_django, "sqlite")).result()
        finally:
            relay.kill()
    automatic = engine.execution_options(isolation_level="AUTOCOMMIT")
    with Session(automatic) as session, pytest.raises(MessageError, match="not in a transaction"):
        publish(session, "t", "")


@pytest.mark.parametrize("stack", ["psycopg2-connection", "asyncpg", "django", "session-mariadb"])
def test_bodies_arrive_unchanged(subscribe, stack):
    topic, arrived = collect(subscribe)
    bodies = [b"", bytes(range(256)) * 256, AWKWARD]
    with accede.job(), STACKS[stack]() as (_, send, _):
        ids = [send(topic, body, key=AWKWARD if body else None) for body in bodies]
    wait_for(lambda: len(arrived) == 3)
    assert [arrived[id_].body for id_ in ids] == [*bodies[:2], AWKWARD.encode()]
    assert [arrived[id_].key for id_ in ids] == [None, AWKWARD, AWKWARD]
    assert arrived[ids[2]].headers == {}


@accede.job
def race(subscribe, engine, add_message):
    """Two sessions write one account. The one whose message is inserted first commits last."""
    topic, arrived = collect(subscribe)
    account = unique()
    with Session(engine) as session, session.begin():
        session.add(Account(id=account, version=0))

    def write(version, meanwhile=lambda: None):
        with Session(engine) as session, session.begin():
            row = session.get(Account, account)
            add_message(session, topic, row, version, meanwhile)

    write(1, meanwhile=lambda: write(2))
    wait_for(lambda: len(arrived) == 2)
    with Session(engine) as session:
        assert session.get(Account, account).version == 1
    assert [message.body for message in arrived.values()] == [b"2", b"1"]


def test_postgresql_keeps_commit_order_without_the_helper(subscribe):
    def add_message(session, topic, row, version, meanwhile):
        def before_update(connection, cursor, statement, *rest):
            seen.append(statement.split()[0])
            if seen[-1] == "UPDATE":
                assert seen == ["INSERT", "UPDATE"]
                meanwhile()

        seen = []
        event.listen(session.connection(), "before_cursor_execute", before_update)
        row.version = version
        session.add(AccedeOutbox(topic=topic, ordering_key=row.id, body=b"%d" % version))

    race(subscribe, POSTGRES, add_message)


@pytest.mark.parametrize("engine", [POSTGRES, MARIADB], ids=["postgresql", "mariadb"])
def test_an_object_may_change_after_publish(subscribe, engine):
    def add_message(session, topic, row, version, meanwhile):
        with suppress(AbortError), session.begin_nested():
            publish(session, topic, "taken back", key=row.id)
            raise AbortError
        with session.begin_nested():
            publish(session, topic, str(version), key=row.id)
        meanwhile()
        row.version = version

    if engine is MARIADB and os.environ.get("ACCEDE_TEST_SERVER") == "mysql":
        # There, an INSERT that a savepoint takes back leaves a gap lock, which blocks the rival.
        engine = engine.execution_options(isolation_level="READ COMMITTED")
    race(subscribe, engine, add_message)


def test_publish_flushes_first():
    session = scoped_session(sessionmaker(MARIADB, autoflush=False))
    session.add(Account(id=unique(), version=0))
    publish(session, "t", "")
    assert not session.new
    session.remove()


@pytest.mark.parametrize("first_commits", [True, False])
def test_a_concurrent_duplicate_waits_for_the_first(first_commits):
    id_ = str(uuid.uuid4())

    def second():
        with POSTGRES.begin() as connection:
            return record(connection, id_, "a")

    waiting = "SELECT FROM pg_stat_activity WHERE wait_event = 'transactionid'"
    with ThreadPoolExecutor(1) as thread, POSTGRES.connect() as first:
        assert record(first, id_, "a")
        assert record(first, id_, "another subscription")
        is_new = thread.submit(second)
        wait_for(lambda: direct(waiting))
        (first.commit if first_commits else first.rollback)()
        assert is_new.result() != first_commits


def test_the_official_library_accepts_the_coordinators_signatures(subscribe):
    requests = []
    topic = subscribe(lambda _, request: requests.append((request.data, dict(request.headers))))
    with accede.job(), POSTGRES.begin() as connection:
        id_ = publish(connection, topic, [AWKWARD])
    body, headers = wait_for(lambda: requests)[0]
    for secret in SECRETS:
        assert Webhook(secret).verify(body, headers) == [AWKWARD]
        assert Verifier(secret).verify(headers, body) == id_


def signed(id_="0b0e7d0c-51a3-4c5e-9d57-3f1c2a4b6d8e", age=0, secret=SECRETS[0]):
    at = int(time.time()) - age
    signature = Webhook(secret).sign(id_, datetime.fromtimestamp(at, UTC), "{}")
    return {
        "Webhook-Id": id_,
        "WEBHOOK-TIMESTAMP": str(at),
        "webhook-signature": f"v1a,AAAA v1,\u00e9 {signature}",
        "ce-type": "t",
    }


def test_forged_stale_and_tampered_requests_are_refused():
    for age in (-290, 290):
        assert Verifier([OTHER_SECRET, SECRETS[0][6:]]).message(signed(age=age), b"{}").topic == "t"
    for headers, body, reason in [
        (signed(secret=OTHER_SECRET), b"{}", "no signature"),
        (signed(), b"{ }", "no signature"),
        (signed() | {"Webhook-Id": str(uuid.uuid4())}, b"{}", "no signature"),
        (signed(age=60) | {"WEBHOOK-TIMESTAMP": str(int(time.time()))}, b"{}", "no signature"),
        (signed(age=310), b"{}", "5 minutes"),
        (signed(age=-310), b"{}", "5 minutes"),
        (signed() | {"WEBHOOK-TIMESTAMP": "nan"}, b"{}", "malformed"),
        (signed() | {"ce-type": "%ff"}, b"{}", "malformed"),
        (signed() | {"ce-accedeheaders": "[]"}, b"{}", "object of strings"),
        ({}, b"{}", "no header webhook-id"),
    ]:
        with pytest.raises(VerificationError, match=reason):
            receive(Session(POSTGRES), VERIFIER, "s", headers, body)
    for parsed in ({}, "{}"):
        with pytest.raises(TypeError, match="raw bytes"):
            VERIFIER.verify(signed(), parsed)


@pytest.mark.parametrize("id_", ["0000026c8f400001-4-run", f"check-{uuid.UUID(int=1)}"])
def test_other_callbacks_verify_but_are_not_messages(id_):
    assert VERIFIER.verify(signed(id_), b"{}") == id_
    with pytest.raises(VerificationError, match="not a message"):
        VERIFIER.message(signed(id_), b"{}")


def test_bad_secrets_are_refused_and_none_is_shown():
    for secrets in ([], None, "", "whsec_", [None], "whsec_hunter22", SECRETS[0] + "hunter!"):
        with pytest.raises(ValueError, match="secret") as refusal:
            Verifier(secrets)
        assert "hunter" not in repr(refusal.value)
    assert SECRETS[0][6:] not in repr(VERIFIER)


def test_limits_are_in_bytes_and_leave_the_transaction_usable():
    largest = {"topic": "é" * 64, "body": "é" * 32768, "key": "é" * 512}
    largest["headers"] = {"h": "é" * 8188}
    with accede.job(), Session(POSTGRES) as session:
        for change, reason in [
            ({"topic": ""}, "topic is empty"),
            ({"topic": "é" * 64 + "a"}, "topic has 129 bytes"),
            ({"key": "é" * 512 + "a"}, "key has 1025 bytes"),
            ({"key": "\0"}, "NUL"),
            ({"headers": {"h": "é" * 8188 + "a"}}, "headers has 16385 bytes"),
            ({"headers": {"h": 1}}, "not a string"),
            ({"body": bytes(65537)}, "body has 65537 bytes"),
            ({"body": "\ud800"}, "surrogate"),
            ({"body": float("nan")}, "not a JSON value"),
        ]:
            with pytest.raises(MessageError, match=reason):
                publish(session, **largest | change)
        publish(session, **largest)


def test_a_message_needs_a_local_transaction():
    for driver in ("postgresql+psycopg", "postgresql+psycopg2", "mysql+pymysql"):
        with Session(engine_for(driver, isolation_level="AUTOCOMMIT")) as session:
            with pytest.raises(MessageError, match="not in a transaction"):
                publish(session, "t", "")
            with pytest.raises(MessageError, match="not in a transaction"):
                record(session, str(uuid.uuid4()), "s")
    with pytest.raises(MessageError, match="atomic"):
        accede.django.publish("t", "", using="direct")
    connections.close_all()
    with pytest.raises(TypeError, match="not Engine"):
        publish(POSTGRES, "t", "")

    async def in_autocommit():
        engine = engine_for("postgresql+asyncpg", isolation_level="AUTOCOMMIT")
        async with engine.connect() as connection:
            with pytest.raises(MessageError, match="not in a transaction"):
                await publish_async(connection, "t", "")

    asyncio.run(in_autocommit())


def test_a_global_transaction_needs_a_connection_that_joins_it():
    for engine in (create_engine(POSTGRES.url, poolclass=NullPool), MARIADB):
        with accede.use_xid(XID), Session(engine) as session:
            with pytest.raises(MessageError, match="cannot join"):
                publish(session, "t", "")
            with pytest.raises(MessageError, match="cannot join"):
                record(session, str(uuid.uuid4()), "s")
    with accede.use_xid(XID), atomic("mariadb"), pytest.raises(MessageError, match="cannot join"):
        accede.django.publish("t", "", using="mariadb")
    with rolled_back():
        late = accede.carry(accede.django.publish)
    with atomic(), pytest.raises(MessageError, match="outlived"):
        late("t", "")
    # Hooked, but not to a proxy.
    refused = pytest.raises(accede.RolledBackError, match="connect to accede proxy")
    with refused, accede.transaction("test"), pytest.raises(DatabaseError), atomic("direct"):
        accede.django.publish("t", "", using="direct")
    connections.close_all()
