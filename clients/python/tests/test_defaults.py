"""The safe defaults, and the options that turn them off."""

import os
import socket
import subprocess
import sys
import tomllib
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from urllib.parse import parse_qsl
from uuid import uuid4

import django_project  # noqa: F401
import httpx
import psycopg
import pytest
import requests
import sqlalchemy as sa
from django.core.checks import run_checks
from django.db.transaction import on_commit
from django.test import override_settings
from engines import ASYNC, MYSQL_ASYNC, MYSQL_SYNC, SYNC, on_every_driver
from mysql_support import deadlock_with, survive_a_deadlock
from support import (
    CONFLICT,
    DIRECT_URL,
    HELD_DIRECT_URL,
    HELD_URL,
    MYSQL_DIRECT_URL,
    MYSQL_URL,
    PROXY_URL,
    connect,
    emails,
    http_server,
    insert,
    own_proxy,
    post,
    rolled_back,
    unique,
)

import accede.asyncpg
import accede.httpx
import accede.psycopg
import accede.requests
import accede.sqlalchemy
import accede.wsgi
from accede._context.scope import current_scope

MANIFEST = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())


def python(*arguments, cwd=None, **variables):
    command, environment = [sys.executable, *arguments], {**os.environ, **variables}
    return subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True)


@pytest.mark.parametrize(
    ("install", "new"),
    [(accede.requests.install, requests.Session), (accede.httpx.install, httpx.Client)],
)
def test_a_client_is_strict_unless_its_code_says_otherwise(install, new, monkeypatch):
    @accede.transaction("test")
    def call(**options):
        with install(new(), **options) as client:
            client.post(url)

    monkeypatch.setenv("no_proxy", "*")
    with http_server(lambda *request: (404, {}, "")) as url:
        call(strict=False)
        call(allow=[404])
        with pytest.raises(accede.RolledBackError, match="404"):
            call()


@pytest.mark.parametrize(
    ("options", "expected"), [({}, True), ({"local_by_default": False}, False)]
)
def test_a_request_is_local_unless_its_code_says_otherwise(options, expected):
    app = accede.wsgi.XidMiddleware(lambda *_: [current_scope().is_local], **options)
    assert app({"REQUEST_METHOD": "POST"}, None) == [expected]


def test_djangos_commit_hooks_wait_unless_the_settings_say_otherwise():
    ran = []
    with rolled_back():
        on_commit(lambda: ran.append("default"))
        with override_settings(ACCEDE_DEFER_ON_COMMIT=False):
            on_commit(lambda: ran.append("opted out"))
    assert ran == ["opted out"]


@pytest.mark.parametrize(
    ("url", "direct_url", "mode"),
    [
        (PROXY_URL, DIRECT_URL, "at"),
        (HELD_URL, HELD_DIRECT_URL, "held"),
        (MYSQL_URL, MYSQL_DIRECT_URL, "at"),
    ],
    ids=["at", "held", "mysql"],
)
def test_a_pool_whose_url_says_local_returns_to_that(url, direct_url, mode):
    def write(url, email):
        with engines[url].begin() as connection:
            connection.exec_driver_sql(insert(prefix + email))

    prefix = unique()
    # Held sessions run as the role in the proxy's URL.
    with own_proxy(direct_url.replace("postgres@", "app:secret@"), "--mode", mode) as port:
        if url == MYSQL_URL:
            plain = sa.make_url(url).set(drivername="mysql+pymysql", port=port)
            local = plain.set(username=f"{plain.username}~local")
        else:
            plain = sa.make_url(url).set(drivername="postgresql+psycopg", port=port)
            local = plain.set(query={"options": "-c accede.xid=local"})
        engines = {it: accede.sqlalchemy.install(sa.create_engine(it)) for it in (plain, local)}
        with pytest.raises(sa.exc.DBAPIError):
            write(plain, "lost")
        write(local, "before")
        with rolled_back():
            write(local, "undone")
        with engines[local].begin() as connection:
            assert accede.sqlalchemy.record(connection, str(uuid4()), "jobs")
        write(local, "after")
        for engine in engines.values():
            engine.dispose()
    assert emails(prefix, direct_url) == {"before", "after"}


def check_retry(engine, prefix):
    def attempt(emails, commits):
        with engine.connect() as connection:
            connection.exec_driver_sql(insert(email := prefix + emails.pop()))
            if emails and not commits:
                conflict = deadlock_with(email) if engine.name == "mysql" else nullcontext(CONFLICT)
                with conflict as statement:
                    connection.exec_driver_sql(statement)
            connection.commit()
            if emails:
                raise psycopg.errors.SerializationFailure

    with accede.transaction("test"):
        accede.retry(partial(attempt, ["earlier"], commits=True))
        accede.retry(partial(attempt, ["second", "first"], commits=False))
    with (
        pytest.raises(accede.RolledBackError, match="cannot repeat a write"),
        accede.transaction("test"),
        pytest.raises(psycopg.errors.SerializationFailure),
    ):
        accede.retry(partial(attempt, ["twice", "once"], commits=True))
    url = MYSQL_DIRECT_URL if engine.name == "mysql" else DIRECT_URL
    assert emails(prefix, url) == {"earlier", "second"}


test_retry_repeats_only_what_has_committed_nothing = on_every_driver(
    check_retry, drivers=SYNC + ASYNC + MYSQL_SYNC + MYSQL_ASYNC
)


@pytest.mark.parametrize("url", [PROXY_URL, HELD_URL], ids=["at", "held"])
def test_only_the_outer_retry_has_committed_the_write_before_an_inner_one(url):
    def inner():
        with connection.transaction():
            connection.execute(conflicts.pop() if conflicts else insert(unique()))

    def outer():
        connection.execute(insert(unique()))
        accede.retry(inner)
        connection.execute(CONFLICT)

    conflicts = [CONFLICT]
    with (
        connect(url, autocommit=True) as connection,
        pytest.raises(accede.RolledBackError, match="cannot repeat a write"),
        accede.transaction("test"),
        suppress(psycopg.errors.SerializationFailure),
    ):
        accede.retry(outer)
    assert not conflicts


def test_retry_survives_a_deadlock_on_mysql():
    def run(statements):
        with engine.begin() as connection:
            for statement in statements:
                connection.exec_driver_sql(statement)

    url = sa.make_url(MYSQL_URL).set(drivername="mysql+pymysql")
    engine = accede.sqlalchemy.install(sa.create_engine(url, poolclass=sa.NullPool))
    survive_a_deadlock(run, accede.transaction("test")(accede.retry))


def test_a_key_without_a_database_is_refused_before_the_begin(monkeypatch):
    monkeypatch.setattr("accede._transactions.answers.has_hooked", lambda: False)
    keyed = partial(accede.transaction, "test", key=unique(), request=1)
    assert keyed(database=False)(lambda: 1)() == 1
    monkeypatch.setattr("accede._transactions.transaction.begin", None)
    with pytest.raises(accede.UsageError, match=r"hook one.*database=False"):
        keyed()(lambda: 1)()


def test_each_call_describes_its_process_and_its_opt_outs_also_after_a_fork(tmp_path):
    def respond(path, headers, request):
        described.append(dict(parse_qsl(headers["accede-process"])))
        return 200, {}, post(path, request).json()

    (tmp_path / "süß.py").write_text("""if True:
        import os, requests, accede.requests
        os.chdir("/")
        if child := os.fork():
            os.waitpid(child, 0)
            os.environ.update(OTEL_SERVICE_NAME="&" * 101)
            accede.requests.install(requests.Session(), strict=False)
            import django.conf
            apps = ["accede.django"]
            django.conf.settings.configure(INSTALLED_APPS=apps, ACCEDE_DEFER_ON_COMMIT=False)
            django.setup()
        with accede.transaction("test"):
            print(os.getpid(), flush=True)
    """)
    described = []
    with http_server(respond) as address:
        variables = {"ACCEDE_COORDINATOR": address, "OTEL_SERVICE_NAME": ""}
        variables |= {"ACCEDE_SAFETY": "ignored", "ACCEDE_CHECKS": "warn"}
        child, parent = python("süß.py", cwd=tmp_path, **variables).stdout.split()
    assert all(it.pop("uptime_ms").isdecimal() for it in described)
    same = {"library": "python", "version": MANIFEST["project"]["version"]}
    same["host"] = socket.gethostname()
    opted_out = {"safety": "0", "opted_out": "ACCEDE_DEFER_ON_COMMIT=False,strict=False"}
    assert described == [
        *[{**same, "safety": "1", "name": f"{tmp_path.name}/süß.py", "pid": child}] * 2,
        *[{**same, **opted_out, "name": "&" * 100, "pid": parent}] * 2,
    ]


@pytest.mark.parametrize(
    ("middleware", "is_missing"),
    [(["accede.django.XidMiddleware"], False), (["os.getpid", "missing.Middleware"], True)],
)
def test_djangos_check_reports_a_missing_middleware(middleware, is_missing):
    with override_settings(MIDDLEWARE=middleware):
        found = [message.id for message in run_checks()]
    assert ("accede.E001" in found) == is_missing
