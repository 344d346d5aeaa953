"""Runs the tests of the projects in `projects`, as their developers would."""

import json
import os
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from support import DIRECT_URL, MYSQL_DIRECT_URL, direct, django_database, unique

from accede import UsageError
from accede.testing import Environment
from accede.testing._dev import Dev

PROJECTS = Path(__file__).parent / "projects"
SERVER = urlsplit(DIRECT_URL)
PYTEST = ["-m", "pytest", "--quiet", "-p", "no:cacheprovider"]


def url_of(name):
    return SERVER._replace(path=f"/{name}").geturl()


def run(project, *arguments, **variables):
    binary = {"ACCEDE_BIN": os.environ["ACCEDE_TEST_DAEMON"], "ACCEDE_CLIENT_TOKEN": "foreign"}
    return subprocess.run(
        [sys.executable, *arguments],
        cwd=PROJECTS / project,
        env={**os.environ, **binary, **variables},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=300,
    )


def expect(result, status, text):
    assert (result.returncode, text in result.stdout) == (status, True), result.stdout


def test_pytest_plugin_serves_a_new_database():
    result = run("service", *PYTEST, "-p", "no:django", ACCEDE_TEST_DATABASE_URL=url_of(unique()))
    expect(result, 0, "7 passed")


def test_pytest_plugin_serves_a_new_database_on_mysql():
    url = urlsplit(MYSQL_DIRECT_URL)._replace(path=f"/{unique()}").geturl()
    arguments = [*PYTEST, "-p", "no:django", "-k", "rolled_back or own_keys or message"]
    expect(run("service", *arguments, ACCEDE_TEST_DATABASE_URL=url), 0, "4 passed")


def test_manage_py_runs_global_transactions_and_leaves_no_database():
    name = unique()
    arguments = ["manage.py", "test", "--parallel", "2"]
    expect(run("shop", *arguments, SHOP_PORT=str(SERVER.port), SHOP_NAME=name), 0, "Ran 7 tests")
    assert direct("SELECT datname FROM pg_database WHERE strpos(datname, %s) > 0", name) == []


@pytest.mark.slow
def test_on_mysql_manage_py_does_the_same():
    name, port = unique(), str(urlsplit(MYSQL_DIRECT_URL).port)
    result = run("shop", "manage.py", "test", SHOP_ENGINE="mysql", SHOP_PORT=port, SHOP_NAME=name)
    expect(result, 0, "Ran 7 tests")
    assert direct("SHOW DATABASES LIKE %s", f"%{name}", url=MYSQL_DIRECT_URL) == []


def test_pytest_django_runs_them_in_held_mode_though_the_settings_name_a_stopped_proxy():
    variables = {"SHOP_PORT": "9", "SHOP_NAME": unique(), "SHOP_MODE": "held"}
    arguments = [*PYTEST, "-k", "migrations or repeated or same_key"]
    result = run("shop", *arguments, ACCEDE_TEST_DATABASE_URL=url_of("unused"), **variables)
    expect(result, 0, "3 passed")


@pytest.fixture(scope="module")
def dev():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ACCEDE_BIN", os.environ["ACCEDE_TEST_DAEMON"])
        dev = Dev([url_of(unique())], mode=None)
    yield dev.addresses
    dev.stop()


@pytest.mark.parametrize(
    ("route", "arguments", "summary"),
    [
        ("proxy", ["manage.py", "test", "notes.tests"], "Ran 3 tests"),
        ("proxy", ["manage.py", "test", "notes.tests", "--parallel", "2"], "Ran 3 tests"),
        ("proxy", PYTEST, "5 passed"),
        ("direct", PYTEST, "5 passed"),
        ("sqlite", ["manage.py", "test", "notes.tests"], "Ran 3 tests"),
    ],
    ids=["manage.py", "parallel", "pytest", "direct", "sqlite"],
)
def test_an_existing_suite_needs_no_marks_after_a_transaction(dev, route, arguments, summary):
    proxied = dev["databases"][0]["url"]
    database = {**django_database(proxied if route == "proxy" else DIRECT_URL), "TEST": {}}
    database["TEST"]["NAME"] = f"test_{unique()}"
    if route == "sqlite":
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    variables = {"DATABASE": json.dumps(database), "ACCEDE_COORDINATOR": dev["coordinator"]}
    variables |= {"ACCEDE_CLIENT_TOKEN": "", **({"IS_PROXIED": "1"} if route == "proxy" else {})}
    expect(run("existing", *arguments, **variables), 0, summary)


def test_environment_that_cannot_start_says_why(monkeypatch, tmp_path):
    monkeypatch.delenv("ACCEDE_TEST_DATABASE_URL", raising=False)
    with pytest.raises(UsageError, match="set ACCEDE_TEST_DATABASE_URL"):
        Environment()
    monkeypatch.setenv("PATH", str(tmp_path))
    for binary, reason in [
        ("", "was not found; run ./dev package"),
        (str(tmp_path / "accede"), "not a program"),
        (os.environ["ACCEDE_TEST_DAEMON"], r"(?s)did not start.*sideways"),
    ]:
        monkeypatch.setenv("ACCEDE_BIN", binary)
        with pytest.raises(UsageError, match=reason), Environment(DIRECT_URL, mode="sideways"):
            pass
