"""Marks a test run as a `job`, and has the fixture `accede_env`. pytest loads this by itself."""

import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import pytest

from ._errors import UsageError
from ._transactions.blocks import job

if TYPE_CHECKING:
    from .testing import Environment

_running: list[Environment] = []


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("accede_database_url", "accede_env's database, unless ACCEDE_TEST_DATABASE_URL")
    parser.addini("accede_mode", "the mode of accede_env's proxy: at, held or xa")


@pytest.hookimpl(hookwrapper=True)
def pytest_cmdline_main() -> Iterator[None]:
    """Covers collection, fixtures of all scopes and the tests, but not the threads they start."""
    with job():
        yield


@pytest.fixture(scope="session")
def accede_env(request: pytest.FixtureRequest) -> Iterator[Environment]:
    """A coordinator and a proxy, with `database_url`, `settle()` and `rolled_back()`."""
    from .testing._environment import URL_VARIABLE, Environment

    if _running:
        yield _running[0]
        return
    url = os.environ.get(URL_VARIABLE) or request.config.getini("accede_database_url")
    if url and (worker := getattr(request.config, "workerinput", {}).get("workerid")):
        # A database has one coordinator, so each worker of pytest-xdist needs its own.
        parts = urlsplit(url)
        url = parts._replace(path=f"{parts.path}_{worker}").geturl()
    with Environment(url, mode=request.config.getini("accede_mode")) as environment:
        _running.append(environment)
        yield environment
        _running.clear()


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> None:
    """Comes before pytest-django's fixtures, which create the test databases through the proxy."""
    if session.config.option.collectonly or not _is_for_django(session):
        return
    from .django.testing import environment

    ending = ExitStack()
    session.config.add_cleanup(ending.close)
    try:
        _running.append(ending.enter_context(environment()))
    except UsageError as error:
        pytest.exit(str(error), pytest.ExitCode.USAGE_ERROR)
    ending.callback(_running.clear)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown() -> None:
    for environment in _running:
        environment._end_test()


def _is_for_django(session: pytest.Session) -> bool:
    if not (session.items and "pytest_django" in sys.modules and "django.conf" in sys.modules):
        return False
    from django.apps import apps
    from django.conf import settings

    if not (apps.ready and apps.is_installed("accede.django")):
        return False
    if any("accede_env" in getattr(item, "fixturenames", ()) for item in session.items):
        return True
    return bool(settings.TEST_RUNNER == "accede.django.testing.Runner")
