"""Makes Django's own tests a test of the undo.

Each test runs in a global transaction, and its writes really commit. A global rollback takes the
place of Django's clean-up, and must restore every table byte for byte.
"""

import os
import subprocess
import threading
from collections import Counter
from contextlib import ExitStack, suppress

import differences
import psycopg
from django.apps import AppConfig
from django.conf import settings
from django.db import connection, transaction
from django.test import TestCase, TransactionTestCase
from django.test.runner import DiscoverRunner
from support import DIRECT_URL, ended

import accede
from accede._databases.connection import State, link_of

MIN_UNDONE_BRANCHES = 250


class GlobalTransactions:
    """One for each test. Its rollback must leave the `rows` unchanged."""

    def __init__(self):
        self.counts = Counter()
        self._coordinator, self._scope, self._xid = accede.Coordinator(), ExitStack(), None

    def begin(self, case):
        if "default" in case.databases and self._xid is None:
            self._before = Counter(self.rows())
            self._xid = self._coordinator.begin("django", timeout=600)
            self._scope.enter_context(accede.use_xid(self._xid))

    def roll_back(self):
        if self._xid is None:
            return
        # Some tests hide a database error on purpose, which makes the scope rollback-only.
        with suppress(accede.RolledBackError):
            self._scope.close()
        xid, self._xid = self._xid, None
        try:
            self.before_rollback()
        finally:
            self._coordinator.roll_back(xid, "the test has ended")
        assert ended(xid)[0] == "ROLLED_BACK"
        self.expect_old_rows("after the rollback")
        self.counts.update(exact_rollbacks=1)

    def before_rollback(self):
        raise NotImplementedError

    def changed_tables(self):
        now = Counter(self.rows())
        return sorted({table for table, _ in (now - self._before) + (self._before - now)})

    def expect_old_rows(self, when):
        assert not (changed := self.changed_tables()), f"{changed} had other rows {when}"

    def rows(self):
        """Pairs of a table's name and a row, or a checksum of all its rows."""
        raise NotImplementedError


class OnPostgres(GlobalTransactions):
    def __init__(self, direct_url, tables_query):
        super().__init__()
        self.database = psycopg.connect(direct_url, autocommit=True)
        tables = self.database.execute(tables_query)
        self._all_rows = " UNION ALL ".join(
            f"SELECT tableoid::regclass::text, record_send(t.*) FROM {name} t" for (name,) in tables
        )

    def rows(self):
        return self.database.execute(self._all_rows)


class Undo(OnPostgres):
    def __init__(self):
        super().__init__(DIRECT_URL, "SELECT name::text FROM accede_capture.tables")

    def before_rollback(self):
        records = self.database.execute("SELECT FROM undo_log WHERE log_status = 0").rowcount
        self.counts.update(with_changed_rows=int(bool(self.changed_tables())), branches=records)


def hook_django():
    """Django's script chooses the installed apps itself. The migrations need their mark too."""
    AppConfig.create("accede.django").ready()
    # These tests serve no requests.
    settings.SILENCED_SYSTEM_CHECKS += ["accede.E001"]


def run_tests_in(transactions):
    replace_clean_up(transactions)
    carry_into_threads()


def has_failed():
    """Django does not notice every error that a test catches, such as one of `bulk_create`."""
    link = link_of(connection.connection)
    if connection.needs_rollback or link is None:
        return connection.needs_rollback
    if connection.vendor == "mysql":
        return bool(link.local and link.local.has_just_failed)
    return link.state() is State.FAILED


def replace_clean_up(transactions):
    def after_begin(owner, name):
        original = getattr(owner, name).__func__
        setattr(owner, name, classmethod(lambda case: transactions.begin(case) or original(case)))

    def clean_up(case, atomics=None):
        with ExitStack() as steps:
            steps.callback(transactions.roll_back)
            for alias, atomic in (atomics or {}).items():
                transaction.set_rollback(alias != "default" or has_failed(), alias)
                steps.push(atomic)

    after_begin(TransactionTestCase, "_fixture_setup")
    after_begin(TestCase, "_enter_atomics")
    TransactionTestCase._fixture_teardown = TestCase._rollback_atomics = classmethod(clean_up)
    # Django then loads a class's data for each test, and not once in an enclosing transaction.
    TestCase._databases_support_savepoints = classmethod(lambda case: False)


def carry_into_threads():
    start = threading.Thread.start

    def start_in_transaction(thread):
        thread.run = accede.carry(thread.run)
        start(thread)

    threading.Thread.start = start_in_transaction


class Runner(DiscoverRunner):
    listed = differences.DJANGO

    def undo(self):
        capture = [os.environ["ACCEDE_TEST_DAEMON"], "schema", "capture", DIRECT_URL]
        subprocess.run(capture, check=True, stdout=subprocess.DEVNULL)
        return Undo()

    def setup_databases(self, **options):
        hook_django()
        databases = super().setup_databases(**options)
        self._undo = self.undo()
        run_tests_in(self._undo)
        return databases

    def suite_result(self, suite, result, **options):
        failed = result.failures + result.errors
        found = {differences.name_of(test): text for test, text in failed}
        counts = self._undo.counts
        print(f"Django: {result.testsRun} tests, {len(result.skipped)} skipped; {dict(counts)}")
        assert counts["branches"] >= MIN_UNDONE_BRANCHES, "too few writes were undone"
        return differences.report(found, self.listed)
