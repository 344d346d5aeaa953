"""A local transaction around a global one or a commit hook, and a connection that breaks in one."""

import asyncio
import functools
import os
import select
import threading
from contextlib import suppress
from typing import Annotated

import asyncpg
import pytest
from django.db import connections
from django.db.transaction import atomic
from django.test import TestCase as DjangoCase
from django_project import Customer as Model
from engines import ASYNC, MYSQL_ASYNC, MYSQL_SYNC, SYNC, Customer, make_engine, on_every_driver
from fastapi import Depends, FastAPI
from fastapi.testclient import TestClient
from mysql_support import kill
from sqlalchemy import create_engine, make_url, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session
from support import AbortError, connect, connect_asyncpg, direct, emails, insert, unique

import accede
import accede.asgi
import accede.asyncpg
import accede.sqlalchemy


def on_all_drivers(test):
    return on_every_driver(test, drivers=[*SYNC, *ASYNC, *MYSQL_SYNC, *MYSQL_ASYNC])


def write_globally(email=None):
    with connect() as connection:
        connection.execute(insert(email or unique()))


place = accede.transaction("test")(write_globally)


def refused(reason="began before it"):
    return pytest.raises(accede.RolledBackError, match=reason)


@on_all_drivers
@accede.job
def test_only_an_older_write_prevents_the_commit(engine, prefix):
    with engine.connect() as older:
        older.execute(text("SELECT count(*) FROM customer"))
        older.execute(text("SELECT id FROM customer WHERE id = 1 FOR UPDATE"))
        place(f"{prefix}kept")
        older.execute(text(insert(unique())))
        with refused():
            place(f"{prefix}refused")
        accede.transaction("test", key=prefix, request=1, database=False)(write_globally)()
    assert emails(prefix) == {"kept"}


def test_an_older_write_is_found_in_another_thread_of_its_request():
    app, engine = FastAPI(), make_engine("psycopg2")
    app.add_middleware(accede.asgi.XidMiddleware)

    def get_session():
        with Session(engine) as session:
            session.add(Customer(email=unique()))
            yield session

    @app.post("/")
    def order(session: Annotated[Session, Depends(get_session)]):
        place()

    with refused():
        TestClient(app).post("/")
    engine.dispose()


def test_an_older_write_in_another_task_of_a_job_is_harmless():
    async def write(connection):
        await connection.execute("BEGIN")
        await connection.execute(insert(unique()))

    @accede.job
    async def consume():
        connection = await connect_asyncpg()
        await asyncio.create_task(write(connection))
        place()
        await connection.close()

    asyncio.run(consume())


@accede.job
def test_the_transaction_of_a_django_test_case_does_not_count():
    ran, blocks = [], DjangoCase._enter_atomics()
    try:
        Model.objects.create(email=unique())
        place()
        accede.after_commit(lambda: ran.append("hook"))
    finally:
        DjangoCase._rollback_atomics(blocks)
        connections.close_all()
    assert ran == ["hook"]


@on_all_drivers
@accede.job
def test_a_hook_follows_a_session_and_its_savepoints(engine, prefix):
    ran = []

    def save(session, name):
        session.execute(text(insert(prefix + name)))
        accede.after_commit(lambda: ran.append(name))

    with Session(engine) as session:
        save(session, "abandoned")
    with Session(engine) as session, session.begin():
        with session.begin_nested():
            save(session, "released")
        with suppress(AbortError), session.begin_nested():
            with session.begin_nested():
                save(session, "rolled back")
            raise AbortError
        assert ran == []
    assert ran == ["released"]


@accede.job
def test_a_hook_can_use_the_connection_that_has_committed(caplog):
    prefix = unique()
    with connect(autocommit=True) as connection, connection.transaction():
        with connection.transaction(force_rollback=True):
            connection.execute(insert(f"{prefix}undone"))
            accede.after_commit(lambda: connection.execute(insert(f"{prefix}dropped")))
        connection.execute(insert(f"{prefix}gift"))
        accede.after_commit(lambda: connection.execute(insert(f"{prefix}mail")))
    with atomic():
        Model.objects.create(email=f"{prefix}order")
        accede.after_commit(lambda: Model.objects.create(email=f"{prefix}receipt"))
    connections.close_all()
    assert emails(prefix) == {"gift", "mail", "order", "receipt"}
    assert "dropped the hook" in caplog.text


@pytest.mark.parametrize("driver", ["psycopg2", "pg8000"])
@accede.job
def test_a_hook_outlasts_a_commit_on_the_drivers_own_connection(driver):
    engine, ran = make_engine(driver), threading.Event()
    raw = engine.raw_connection()
    raw.cursor().execute(insert(unique()))
    accede.after_commit(ran.set)
    raw.commit()
    raw.close()
    assert ran.wait(60)
    engine.dispose()


def session_of(connection):
    question = "connection_id()" if connection.dialect.name == "mysql" else "pg_backend_pid()"
    return connection.scalar(text(f"SELECT {question}"))


def end_session(engine, session):
    if engine.name == "mysql":
        kill(session)
    else:
        direct("SELECT pg_terminate_backend(%s, 60000)", session)


@on_all_drivers
def test_a_broken_connection_prevents_the_commit_only_after_a_write(engine, prefix):
    def break_after(statement):
        with suppress(DBAPIError), engine.connect() as connection:
            connection.execute(text(statement))
            end_session(engine, session_of(connection))
            connection.execute(text("SELECT 1"))

    with accede.transaction("test"):
        break_after("SELECT count(*) FROM customer")
    with refused("lost its connection|broke"), accede.transaction("test"):
        break_after(insert(prefix))


SOCKETS = {
    "psycopg": lambda driver: driver,
    "asyncpg": lambda driver: driver._transport.get_extra_info("socket"),
    "pymysql": lambda driver: driver._sock,
}


@functools.partial(on_every_driver, drivers=list(SOCKETS))
def test_a_write_that_finds_its_connection_stale_must_be_repeated(engine, prefix):
    def write_on_stale_connection():
        with suppress(DBAPIError), engine.connect() as connection:
            # Under another setting, so that the package's own SET is the first to fail.
            with accede.local():
                session = session_of(connection)
                connection.commit()
            end_session(engine, session)
            # Until the proxy has noticed, it would answer the SET.
            socket = SOCKETS[engine.driver](connection.connection.driver_connection)
            assert select.select([socket], [], [], 60)[0]
            connection.execute(text(insert(prefix)))

    with refused("without repeating"), accede.transaction("test"):
        write_on_stale_connection()
    with accede.transaction("test"):
        write_on_stale_connection()
        with engine.begin() as connection:
            connection.execute(text(insert(prefix)))


@pytest.mark.parametrize("driver", SYNC)
def test_a_pooler_in_front_of_the_proxy_is_refused(driver):
    url = make_url(os.environ["ACCEDE_TEST_POOLER_URL"]).set(drivername=f"postgresql+{driver}")
    engine = accede.sqlalchemy.install(create_engine(url))
    with pytest.raises(Exception, match="--behind-pooler"), engine.connect() as connection:
        connection.execute(text("SELECT 1"))
    engine.dispose()


def test_asyncpg_refuses_a_pooler_in_front_of_the_proxy():
    async def main():
        connection = await asyncpg.connect(os.environ["ACCEDE_TEST_POOLER_URL"])
        with pytest.raises(asyncpg.FeatureNotSupportedError, match="--behind-pooler"):
            await accede.asyncpg.install(connection).execute("SELECT 1")
        await connection.close()

    asyncio.run(main())
