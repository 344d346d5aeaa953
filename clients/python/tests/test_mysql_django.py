"""Django on MySQL, with mysqlclient, and in a second process with PyMySQL."""

import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import httpx
import pytest
from django.db import IntegrityError, NotSupportedError, OperationalError, connections
from django.db.transaction import atomic, on_commit
from django.http import HttpResponse
from django.test import override_settings
from django_project import SCRIPTS, Customer, asgi_app, create, wsgi_app
from mysql_support import (
    ask,
    deadlock_with,
    kept,
    kill,
    survive_a_deadlock,
    with_both_retries,
)
from support import (
    MYSQL_DIRECT_URL,
    MYSQL_URL,
    Crowd,
    asgi_server,
    direct,
    django_database,
    emails,
    rolled_back,
    unique,
    wsgi_server,
)

import accede.httpx

customers = Customer.objects.using("mysql")


@pytest.fixture(autouse=True)
def new_connections():
    connections.close_all()
    yield
    connections.close_all()


@pytest.fixture
def atomic_requests(monkeypatch):
    monkeypatch.setitem(connections.settings["mysql"], "ATOMIC_REQUESTS", True)


def value_of(query, alias="mysql"):
    with connections[alias].cursor() as cursor:
        cursor.execute(query)
        return cursor.fetchone()[0]


def test_many_tasks_on_two_persistent_connections():
    def write(email):
        connections["mysql"].close_if_unusable_or_obsolete()
        customers.create(email=email)
        sessions.add(value_of("SELECT connection_id()"))

    sessions = set()
    with ThreadPoolExecutor(2) as workers:
        Crowd(MYSQL_DIRECT_URL).run(lambda it: workers.submit(accede.carry(write), it).result())
    assert len(sessions) == 2


@pytest.mark.parametrize(("server", "app"), [(wsgi_server, wsgi_app), (asgi_server, asgi_app)])
@pytest.mark.usefixtures("atomic_requests")
def test_atomic_requests_follow_their_callers(server, app):
    def call(email):
        SCRIPTS[email] = lambda: customers.create(email=email) and HttpResponse()
        client.post(f"{url}/scripted/{email}").raise_for_status()

    client = accede.httpx.install(httpx.Client(trust_env=False, timeout=60))
    with client, server(app()) as url:
        Crowd(MYSQL_DIRECT_URL).run(call)


def test_one_transaction_on_postgresql_and_mysql():
    def work():
        with atomic(), atomic("mysql"):
            create(prefix)
            customers.get_or_create(email=prefix)

    prefix = unique()
    with rolled_back():
        work()
    assert (emails(prefix), kept(prefix)) == (set(), set())
    accede.transaction("test")(work)()
    assert (emails(prefix), kept(prefix)) == ({""}, {""})


def test_savepoints_cascades_and_bulk_writes():
    checksums = "CHECKSUM TABLE customer, orders"
    before, prefix = ask(checksums), unique()
    with rolled_back():
        with atomic("mysql"):
            customers.select_for_update().get(pk=1).delete()
            with suppress(IntegrityError), atomic("mysql"):
                customers.create(email="c2")
        customers.bulk_create([Customer(email=f"{prefix}{n}") for n in range(3)])
        changed = [Customer(pk=n, email=f"{prefix}c{n}") for n in (2, 3)]
        customers.bulk_update(changed, ["email"])
        customers.update_or_create(pk=4, defaults={"email": f"{prefix}c4"})
        assert kept(prefix) == {"0", "1", "2", "c2", "c3", "c4"}
    assert ask(checksums) == before


def test_a_health_check_replaces_a_lost_connection():
    prefix = unique()
    with rolled_back():
        kill(value_of("SELECT connection_id()"))
        connections["mysql"].close_if_unusable_or_obsolete()
        customers.create(email=prefix)
        assert kept(prefix) == {""}
    assert kept(prefix) == set()


@pytest.mark.parametrize("depth", [1, 2])
def test_atomic_around_the_transaction_may_only_read(depth):
    def enclosed(work):
        for _ in range(depth):
            work = atomic("mysql")(work)
        work()

    def view(inner):
        customers.get(pk=20)
        accede.transaction("test")(inner)()
        customers.create(email=f"{prefix}after")

    prefix = unique()
    with accede.local():
        with pytest.raises(accede.RolledBackError, match="still open"):
            enclosed(lambda: view(lambda: customers.create(email=f"{prefix}inside")))
        enclosed(lambda: view(lambda: create(prefix + customers.get(pk=20).email)))
    assert (kept(prefix), emails(prefix)) == ({"after"}, {"c20"})


@pytest.mark.parametrize("commits", [True, False])
def test_on_commit_waits_for_the_decision(commits):
    ran = []
    transaction = accede.transaction("test") if commits else rolled_back()
    with transaction:
        with atomic("mysql"):
            customers.create(email=unique())
            on_commit(lambda: ran.append(value_of("SHOW accede.xid")), using="mysql")
        assert ran == []
    assert ran == ["local"] * commits


def run_atomically(statements):
    with atomic("mysql"), connections["mysql"].cursor() as cursor:
        cursor.execute(next(statements))
        for statement in statements:
            # A deadlock also takes this savepoint, so the error is 1305, or 1180 under an XID.
            with atomic("mysql"):
                cursor.execute(statement)


@with_both_retries
def test_a_deadlock_is_retried(repeat):
    survive_a_deadlock(run_atomically, repeat)


def test_retry_does_not_repeat_inside_atomic(caplog):
    with pytest.raises(OperationalError, match=r"1213|1305"):
        survive_a_deadlock(run_atomically, accede.job(atomic("mysql")(accede.retry)))
    assert "cannot repeat" in caplog.text


def test_an_inner_atomic_cannot_hide_a_deadlock():
    prefix, lost = unique(), pytest.raises(accede.RolledBackError, match="conflict")
    with lost, accede.transaction("test"), atomic("mysql"):
        customers.create(email=prefix)
        with deadlock_with(prefix) as statement, suppress(OperationalError), atomic("mysql"):
            connections["mysql"].cursor().execute(statement)
    assert kept(prefix) == set()


def test_a_database_that_is_reached_directly_works_except_under_an_xid():
    def write():
        with connections["mariadb"].cursor() as cursor:
            cursor.execute("INSERT INTO balance VALUES (%s, 0)", [unique()])

    with atomic("mariadb"):
        write()
    with accede.transaction("test"):
        with pytest.raises(NotSupportedError, match="ACCEDE_OUTSIDE_DATABASES"):
            write()
        accede.local(write)()
        with override_settings(ACCEDE_OUTSIDE_DATABASES=["mariadb"]):
            connections.close_all()
            write()
    connections.close_all()
    listed = override_settings(ACCEDE_DATABASES=["mariadb"])
    with listed, pytest.raises(accede.RolledBackError), accede.transaction("test"):
        with pytest.raises(NotSupportedError, match="connect to accede proxy"):
            write()
        with pytest.raises(NotSupportedError, match="'mysql' cannot join"):
            customers.create(email=unique())


WITH_A_KEY = """
import asyncio, json, sys
import accede, django.conf

databases = {"default": json.loads(sys.argv[1])}
django.conf.settings.configure(INSTALLED_APPS=["accede.django"], DATABASES=databases)
django.setup()

@accede.transaction("keyed", key=sys.argv[2], request="same")
async def work():
    return sys.argv[2]

asyncio.run(work())
"""


@pytest.mark.parametrize(("url", "rows"), [(MYSQL_URL, 1), (MYSQL_DIRECT_URL, 0)], ids=["1", "0"])
def test_the_default_database_keeps_results_only_behind_the_proxy(url, rows):
    key = unique()
    command = [sys.executable, "-c", WITH_A_KEY, json.dumps(django_database(url)), key]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert result.returncode == 0 if rows else "no database" in result.stderr, result.stderr
    query = "SELECT 1 FROM accede_answer WHERE instr(answer, %s)"
    assert len(direct(query, key, url=MYSQL_DIRECT_URL)) == rows


@pytest.mark.slow
def test_the_same_with_pymysql():
    command = [sys.executable, "-m", "pytest", "--quiet", "-p", "no:cacheprovider", __file__]
    others = ["-k", "not with_pymysql and not keeps_results and not atomic_requests"]
    variables = {**os.environ, "MYSQL_DRIVER": "pymysql"}
    result = subprocess.run([*command, *others], env=variables, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout
