import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import httpx
import pytest
from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.core.management import BaseCommand, call_command
from django.db import DatabaseError, IntegrityError, NotSupportedError, connections
from django.db.transaction import atomic, on_commit, set_rollback
from django.test import override_settings
from django_project import Customer, asgi_app, create, wsgi_app
from support import (
    CONFLICT,
    DIRECT_URL,
    PROXY_URL,
    REQUIRED,
    XID,
    Crowd,
    asgi_server,
    direct,
    django_database,
    emails,
    ended,
    hidden_insert,
    rolled_back,
    unique,
    wsgi_server,
)

import accede.httpx


@pytest.fixture(autouse=True)
def return_connections():
    yield
    connections.close_all()


@pytest.fixture
def client():
    with accede.httpx.install(httpx.Client(trust_env=False, timeout=60)) as client:
        yield client


def in_new_thread(work):
    """Django keeps its connections by thread, so there they are new."""

    def run():
        try:
            return work()
        finally:
            connections.close_all()

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(run).result()


@pytest.mark.parametrize(("server", "app"), [(wsgi_server, wsgi_app), (asgi_server, asgi_app)])
def test_many_requests_on_a_pool_of_two(server, app, client):
    with server(app()) as url:
        Crowd().run(lambda email: client.post(f"{url}/create/{email}").raise_for_status())


def test_many_tasks_outside_requests_on_a_pool_of_two():
    def task(email):
        create(email)
        connections.close_all()

    Crowd().run(task)


def test_an_async_view_and_its_body(client):
    prefix = unique()
    with asgi_server(asgi_app()) as url, rolled_back():
        client.post(f"{url}/async/{prefix}").raise_for_status()
        assert emails(prefix) == {"view", "body"}
    assert emails(prefix) == set()


def test_a_management_command_on_two_aliases():
    prefix = unique()

    class Command(BaseCommand):
        @accede.transaction("import")
        def handle(self, **options):
            create(f"{prefix}1")
            create(f"{prefix}2", using="second")

    with rolled_back():
        call_command(Command())
        assert emails(prefix) == {"1", "2"}
    assert emails(prefix) == set()
    call_command(Command())
    assert emails(prefix) == {"1", "2"}


def test_savepoints_cascades_and_server_side_cursors():
    query = "SELECT c::text FROM customer c UNION ALL SELECT o::text FROM orders o ORDER BY 1"
    before = direct(query)
    with rolled_back():
        with atomic():
            Customer.objects.select_for_update().get(pk=1).delete()
            with suppress(IntegrityError), atomic():
                create("c2")
        for customer in Customer.objects.filter(pk__in=[2, 3, 4]).iterator(chunk_size=1):
            customer.delete()
        assert len(direct(query)) == len(before) - 4 * 3
    assert direct(query) == before


def test_a_cursor_follows_the_xid():
    prefix, insert = unique(), "INSERT INTO customer (email) VALUES (%s)"
    with connections["default"].cursor() as cursor:
        with rolled_back():
            cursor.executemany(insert, [[f"{prefix}1"], [f"{prefix}2"]])
        with accede.transaction("test"):
            cursor.execute(insert, [f"{prefix}3"])
        with pytest.raises(NotSupportedError):
            cursor.execute(insert, [f"{prefix}4"])
    assert emails(prefix) == {"3"}


def test_copy_on_a_cursor_from_before_the_transaction():
    prefix = unique()
    with accede.local(), connections["default"].cursor() as cursor, rolled_back():
        with cursor.copy("COPY customer (email) FROM STDIN") as copy:
            copy.write_row([f"{prefix}1"])
        assert emails(prefix) == {"1"}
    assert emails(prefix) == set()


def test_a_new_connection_is_told_again():
    prefix = unique()
    with rolled_back():
        with connections["second"].cursor() as cursor:
            (backend,) = cursor.execute("SELECT pg_backend_pid()").fetchone()
        direct("SELECT pg_terminate_backend(%s, 60000)", backend)
        unrepeated = pytest.raises(accede.RolledBackError, match="found its connection broken")
        with unrepeated, accede.use_xid(XID), pytest.raises(DatabaseError):
            create(prefix, using="second")
        connections["second"].close()
        create(f"{prefix}1", using="second")
    assert emails(prefix) == set()


def test_atomic_around_the_transaction_cannot_commit_half_of_it():
    prefix = unique()
    with (  # noqa: PT012
        pytest.raises(accede.RolledBackError, match="still open"),
        atomic(),
        accede.transaction("test") as xid,
    ):
        create(f"{prefix}1", using="second")
        create(f"{prefix}2")
    assert ended(xid)[0] == "ROLLED_BACK"
    assert emails(prefix) == set()


def test_atomic_inside_the_transaction_or_only_reading_around_it():
    prefix = unique()
    with atomic("second"), accede.transaction("test"), atomic():
        create(prefix + Customer.objects.using("second").get(pk=20).email)
    assert emails(prefix) == {"c20"}


def test_connecting_inside_another_execute_wrapper():
    def work():
        connection = connections["second"]
        with connection.execute_wrapper(lambda run, *arguments: run(*arguments)):
            connection.ensure_connection()
        with connection.cursor() as cursor, rolled_back():
            cursor.execute("INSERT INTO customer (email) VALUES (%s)", [unique()])

    in_new_thread(work)


def test_other_databases_can_be_read():
    def ask(alias, query):
        with accede.use_xid(XID), connections[alias].cursor() as cursor:
            return cursor.execute(query).fetchone()

    assert in_new_thread(lambda: ask("sqlite", "SELECT 1")) == (1,)
    with override_settings(ACCEDE_DATABASES=["default"]):
        query = "SELECT current_setting('accede.xid', true)"
        assert in_new_thread(lambda: ask("direct", query)) == (None,)


@pytest.mark.parametrize("alias", ["mariadb", "sqlite", "direct"])
def test_a_database_that_cannot_join_refuses_writes(alias):
    def work():
        with connections[alias].cursor() as cursor:
            cursor.execute("CREATE TEMPORARY TABLE words (word text)")
            write = "/* SELECT */ INSERT INTO words VALUES ('a')"
            with accede.use_xid(XID):
                with atomic(alias), atomic(alias):
                    cursor.execute("SELECT replace(word, 'insert', ';') FROM words")
                for statement in (write, "WITH w AS (SELECT 1) DELETE FROM words"):
                    with pytest.raises(NotSupportedError, match="ACCEDE_OUTSIDE_DATABASES"):
                        cursor.execute(statement)
                with pytest.raises(NotSupportedError, match=alias):
                    cursor.callproc("anything")
                with accede.local():
                    cursor.execute(write)
                with override_settings(ACCEDE_OUTSIDE_DATABASES=[alias]):
                    cursor.execute(write)
            cursor.execute("SELECT count(*) FROM words")
            assert cursor.fetchone() == (2,)

    with override_settings(ACCEDE_DATABASES=["default"]):
        in_new_thread(work)


@pytest.mark.parametrize(("server", "app"), [(wsgi_server, wsgi_app), (asgi_server, asgi_app)])
def test_sessions_work_with_local_by_default(server, app, client):
    accede.job(call_command)("migrate", "sessions", verbosity=0)
    subprocess.run([os.environ["ACCEDE_TEST_DAEMON"], "schema", "capture", DIRECT_URL], check=True)
    sessions = "django.contrib.sessions.middleware.SessionMiddleware"
    middleware = ["accede.django.XidMiddleware", sessions]
    for is_on, status in [(False, 400), (True, 200)]:
        with server(app(MIDDLEWARE=middleware, ACCEDE_LOCAL_BY_DEFAULT=is_on)) as url, accede.job():
            assert min(client.post(f"{url}/login").status_code, 400) == status


@pytest.mark.parametrize("commits", [True, False])
def test_on_commit_waits_even_if_atomic_is_outside(commits):
    ran = []
    with atomic():
        with accede.transaction("test") if commits else rolled_back():
            on_commit(lambda: ran.append("outer"))
            on_commit(lambda: ran.append("at once"), using="second")
            assert ran == []
        assert ran == ["at once"] * commits
    assert ran == ["at once", "outer"] * commits


def test_retry_drops_a_deferred_hook_of_a_failed_attempt():
    def work():
        on_commit(lambda: ran.append(1))
        if conflicts:
            connections["second"].cursor().execute(conflicts.pop())

    ran, conflicts = [], [CONFLICT]
    with accede.transaction("test"), atomic():
        accede.retry(work)
    assert ran == [1]


def test_retry_does_not_repeat_inside_atomic(caplog):
    @atomic
    def work():
        runs.append(1)
        connections["default"].cursor().execute(CONFLICT)

    runs = []
    with atomic(), pytest.raises(DatabaseError, match="conflict"):
        accede.retry(work)
    assert runs == [1]
    assert "cannot repeat" in caplog.text


@pytest.mark.parametrize("alias", ["default", "held", "mysql"])
def test_atomic_cannot_lose_its_writes_to_an_error_that_is_caught_inside(alias):
    def add_duplicate():
        create("c20", alias)

    lost = pytest.raises(accede.RolledBackError, match="caught inside atomic")
    with lost, accede.transaction("test"), atomic(alias):
        with atomic(alias):
            set_rollback(True, alias)
        create(unique(), alias)
        with suppress(IntegrityError):
            add_duplicate()
    with accede.transaction("nothing was written"), atomic(alias), suppress(IntegrityError):
        add_duplicate()
    discarded = pytest.raises(
        accede.RolledBackError, check=lambda it: "caught inside" not in str(it)
    )
    with discarded, accede.transaction("on purpose"), atomic(alias):
        create(unique(), alias)
        with suppress(IntegrityError):
            add_duplicate()
        set_rollback(True, alias)


@pytest.mark.parametrize("alias", ["default", "held", "mysql"])
def test_atomic_cannot_lose_its_writes_to_an_error_of_djangos_own(alias):
    def save_invalid_customer(after_a_write):
        with accede.transaction("test"), atomic(alias):
            if after_a_write:
                create(unique(), alias)
            with suppress(ValueError):
                Customer(pk="no number").save(using=alias)

    save_invalid_customer(after_a_write=False)
    with pytest.raises(accede.RolledBackError, match="caught inside atomic"):
        save_invalid_customer(after_a_write=True)


def test_wrong_settings_are_named():
    with (
        override_settings(ACCEDE_DATABASES=["sqlite"]),
        pytest.raises(ImproperlyConfigured, match="'sqlite'"),
    ):
        apps.get_app_config("accede").ready()
    with pytest.raises(ImproperlyConfigured, match="INSTALLED_APPS"):
        wsgi_app(INSTALLED_APPS=[])


WITH_PSYCOPG2 = """
import contextlib, json, psycopg2.extras, sys
sys.modules["psycopg"] = None
import accede, django.conf
from django.db import connection, transaction

database = json.loads(sys.argv[1])
django.conf.settings.configure(INSTALLED_APPS=["accede.django"], DATABASES={"default": database})
django.setup()
with accede.local():
    cursor = connection.cursor()
    cursor.execute("SELECT 1")
with contextlib.suppress(accede.RolledBackError), accede.transaction("is raw"):
    connection.connection.cursor(cursor_factory=psycopg2.extras.DictCursor).execute(sys.argv[3])
    accede.roll_back_only("asked")
with transaction.atomic(), accede.transaction("reads"):
    cursor.execute("SELECT 1")
with accede.transaction("commits"), transaction.atomic():
    cursor.execute(sys.argv[2])
with transaction.atomic(), accede.transaction("is pending"):
    cursor.execute(sys.argv[3])
"""


def test_psycopg2():
    prefix, database = unique(), json.dumps(django_database(PROXY_URL, options=REQUIRED))
    writes = [hidden_insert(f"{prefix}1"), hidden_insert(f"{prefix}2")]
    command = [sys.executable, "-c", WITH_PSYCOPG2, database, *writes]
    assert b"still open" in subprocess.run(command, capture_output=True, timeout=120).stderr
    assert emails(prefix) == {"1"}
