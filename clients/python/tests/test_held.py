"""The package behind `accede proxy --mode held`, on a database without the capture."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial

import django_project
import httpx
import pytest
from django.db import DatabaseError, connections
from django.db.transaction import atomic, on_commit
from django.http import HttpResponse
from django.test import override_settings
from engines import SYNC, Customer, make_engine, on_every_driver
from sqlalchemy import func, select, text
from sqlalchemy.exc import DBAPIError, IntegrityError
from sqlalchemy.orm import Session
from support import (
    HELD_DIRECT_URL,
    HELD_URL,
    OTHER_DIRECT_URL,
    OTHER_URL,
    Crowd,
    called,
    connect,
    connect_asyncpg,
    direct,
    emails,
    hidden_insert,
    insert,
    rolled_back,
    unique,
    wait_for,
    wsgi_server,
)

import accede.httpx
import accede.wsgi

visible = partial(emails, url=HELD_DIRECT_URL)
on_held_drivers = partial(on_every_driver, url=HELD_URL)
ADD = "INSERT INTO customer (email) VALUES ($1)"
COUNT = "SELECT count(*) FROM customer WHERE starts_with(email, $1)"


def save(engine, email):
    with Session(engine) as session, session.begin():
        session.add(Customer(email=email))


@on_held_drivers
def test_only_the_transaction_sees_its_rows_until_the_commit_hook(engine, prefix):
    count = select(func.count()).where(Customer.email.startswith(prefix))
    with rolled_back():
        save(engine, f"{prefix}undone")
    seen = []
    with accede.transaction("test"), Session(engine) as session:
        accede.after_commit(lambda: seen.append(visible(prefix)))
        save(engine, f"{prefix}1")
        with suppress(IntegrityError):
            save(engine, f"{prefix}1")
        save(engine, f"{prefix}2")
        assert (session.scalar(count), visible(prefix)) == (2, set())
    assert seen == [{"1", "2"}]


@on_held_drivers
def test_an_open_read_after_a_local_commit_is_not_pending_but_a_write_is(engine, prefix):
    with Session(engine) as session:
        with accede.transaction("reads"):
            session.add(customer := Customer(email=f"{prefix}1"))
            session.commit()
            assert customer.id
        assert session.scalar(select(Customer.id).filter_by(email=f"{prefix}1")) == customer.id
        session.rollback()
        with (  # noqa: PT012
            pytest.raises(accede.RolledBackError, match="still open"),
            accede.transaction("writes"),
        ):
            session.execute(text(insert(f"{prefix}2")))
            session.commit()
            session.execute(text(hidden_insert(f"{prefix}3")))
    assert visible(prefix) == {"1"}


@on_held_drivers
def test_an_isolation_level_leaves_nothing_open_for_the_next_transaction(engine, prefix):
    with rolled_back():
        save(engine.execution_options(isolation_level="SERIALIZABLE"), f"{prefix}undone")
    with accede.transaction("test"):
        save(engine, f"{prefix}kept")
    assert visible(prefix) == {"kept"}


@on_held_drivers
def test_the_rollback_of_an_enclosing_savepoint_does_not_hide_the_error(engine, prefix):
    with engine.connect() as connection:
        with pytest.raises(DBAPIError, match="zero"), connection.begin_nested(), rolled_back():
            connection.scalar(text("SELECT 1 / 0"))
        connection.rollback()
        assert connection.scalar(select(1)) == 1


@on_held_drivers
def test_a_write_that_has_lost_its_xid_or_outlived_a_rollback_is_refused(engine, prefix):
    with rolled_back():
        late = accede.carry(save)
        with accede.use_xid(None), pytest.raises(DBAPIError, match="accede"):
            save(engine, f"{prefix}lost")
        with accede.local():
            save(engine, f"{prefix}local")
    with pytest.raises(DBAPIError, match=r"accede|read-only"):
        late(engine, f"{prefix}late")
    assert visible(prefix) == {"local"}


@pytest.mark.parametrize("driver", SYNC)
def test_many_threads_on_a_pool_of_two(driver):
    engine = make_engine(driver, url=HELD_URL)
    with accede.local():
        ordinary = accede.carry(save)
    Crowd(HELD_DIRECT_URL).run(lambda it: (save if accede.current_xid() else ordinary)(engine, it))
    engine.dispose()


def check_prepared_statements(add, count):
    """They were prepared on the client's own session, and are used on others."""
    prefix = unique()
    assert count(prefix) == 0
    with rolled_back():
        add(f"{prefix}undone")
        assert count(prefix) == 1
    with accede.local():
        add(f"{prefix}local")
    with accede.transaction("test"):
        add(f"{prefix}kept")
        assert (count(prefix), visible(prefix)) == (2, {"local"})
    assert (count(prefix), visible(prefix)) == (2, {"local", "kept"})


def test_the_prepared_statements_of_psycopg_follow_the_xid():
    def run(statement, value):
        return connection.execute(statement.replace("$1", "%s"), [value], prepare=True)

    with connect(HELD_URL, autocommit=True) as connection:
        check_prepared_statements(partial(run, ADD), lambda it: run(COUNT, it).fetchone()[0])


def test_the_prepared_statements_of_psycopg2_follow_the_xid():
    def run(name, value):
        with engine.begin() as connection:
            result = connection.exec_driver_sql(f"EXECUTE {name} (%s)", (value,))
            return result.returns_rows and result.scalar()

    engine = make_engine("psycopg2", size=1, url=HELD_URL)
    with engine.begin() as connection:
        connection.exec_driver_sql(f"PREPARE add_one AS {ADD}")
        connection.exec_driver_sql(f"PREPARE count_all AS {COUNT}")
    check_prepared_statements(partial(run, "add_one"), partial(run, "count_all"))
    engine.dispose()


def test_the_prepared_statements_of_asyncpg_follow_the_xid():
    with closing(asyncio.new_event_loop()) as loop:
        run = loop.run_until_complete
        connection = run(connect_asyncpg(HELD_URL))
        add, count = run(connection.prepare(ADD)), run(connection.prepare(COUNT))
        check_prepared_statements(lambda it: run(add.fetch(it)), lambda it: run(count.fetchval(it)))
        run(connection.close())


@pytest.fixture
def customers():
    yield django_project.Customer.objects.using("held")
    connections.close_all()


def test_the_prepared_statements_of_django_follow_the_xid(customers):
    check_prepared_statements(
        lambda email: customers.create(email=email),
        lambda prefix: customers.filter(email__startswith=prefix).count(),
    )


def test_django_s_savepoints_cursors_and_enclosing_atomic(customers):
    prefix = unique()
    with atomic("held"), accede.transaction("reads"):
        assert customers.exists()
    with accede.transaction("test"):
        with atomic("held"):
            customers.create(email=f"{prefix}1")
            with suppress(DatabaseError), atomic("held"):
                customers.create(email=f"{prefix}undone")
                customers.create(email=f"{prefix}1")
        for customer in customers.filter(email__startswith=prefix).iterator(chunk_size=1):
            customers.get_or_create(email=f"{customer.email}+")
    assert visible(prefix) == {"1", "1+"}


def test_on_commit_of_a_called_service_runs_when_its_rows_are_visible():
    def view():
        with atomic("held"):
            django_project.create(f"{prefix}1", using="held")
            on_commit(lambda: seen.append(visible(prefix)), using="held")
        return HttpResponse()

    prefix, seen = unique(), []
    django_project.SCRIPTS[prefix] = view
    with (
        override_settings(ACCEDE_DEFER_ON_COMMIT=True),
        wsgi_server(django_project.wsgi_app()) as url,
        called() as headers,
    ):
        httpx.post(f"{url}/scripted/{prefix}", headers=headers, trust_env=False).raise_for_status()
        assert (seen, visible(prefix)) == ([], set())
    assert wait_for(lambda: seen) == [{"1"}]


@pytest.mark.parametrize("second_url", [HELD_URL, OTHER_URL], ids=["one", "two databases"])
@pytest.mark.parametrize("is_called", [False, True], ids=["own", "called"])
def test_the_victim_of_a_deadlock_is_retried(second_url, is_called):
    rows = [(HELD_URL, unique()), (second_url, unique())]
    direct_urls = {HELD_URL: HELD_DIRECT_URL, OTHER_URL: OTHER_DIRECT_URL}
    for url, email in rows:
        direct(f"{insert(email)} RETURNING id", url=direct_urls[url])

    def increment(row):
        url, email = rows[row]
        with connect(url, autocommit=True) as connection:
            connection.execute("UPDATE customer SET orders = orders + 1 WHERE email = %s", [email])

    def app(environ, start_response):
        increment(int(environ["PATH_INFO"][1:]))
        start_response("200 OK", [])
        return []

    @accede.transaction("cross", retries=3)
    def cross(first):
        xids.append(accede.current_xid())
        step(first)
        if len(xids) <= 2:
            both_have_locked.wait(60)
        step(1 - first)

    xids, both_have_locked = [], threading.Barrier(2)
    with (
        wsgi_server(accede.wsgi.XidMiddleware(app)) as service,
        accede.httpx.install(httpx.Client(trust_env=False, timeout=60), strict=True) as client,
        ThreadPoolExecutor() as threads,
    ):
        step = (lambda row: client.post(f"{service}/{row}")) if is_called else increment
        list(threads.map(cross, [0, 1]))
    assert len(xids) > 2
    for url, email in rows:
        orders = direct("SELECT orders FROM customer WHERE email = %s", email, url=direct_urls[url])
        assert orders == [(2,)]
