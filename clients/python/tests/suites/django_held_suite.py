"""Compares Django's own tests in held sessions with a plain run, which must come first.

Each test runs in a global transaction, and its local transactions commit. Nobody else may see its
rows, neither before nor after the global rollback that takes the place of Django's clean-up.
"""

import json
import os
from pathlib import Path

import differences
from django.test.runner import DiscoverRunner
from django_suite import OnPostgres, hook_django, run_tests_in
from support import HELD_DIRECT_URL

PLAIN_RESULTS = Path(os.environ["ACCEDE_TEST_WORK"], "django-plain.json")
MIN_WRITING_TESTS = 250
TABLES = (
    "SELECT quote_ident(tablename) FROM pg_tables "
    "WHERE schemaname = 'public' AND tablename !~ '^(accede_|undo_log)'"
)
EXCLUSIVE_LOCKS = "SELECT FROM pg_locks WHERE mode = 'AccessExclusiveLock'"
WRITERS = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND backend_xid <> '0'"


class Held(OnPostgres):
    def __init__(self):
        super().__init__(HELD_DIRECT_URL, TABLES)

    def before_rollback(self):
        # After DDL, a reader would wait for the rollback.
        if not self.database.execute(EXCLUSIVE_LOCKS).rowcount:
            self.expect_old_rows("before the rollback")
        self.counts.update(with_writes=min(self.database.execute(WRITERS).rowcount, 1))


def results(result):
    """What became of each test that did not pass."""
    kinds = {"skipped": result.skipped, "failed": result.failures + result.errors}
    return {differences.name_of(test): [kind, text] for kind in kinds for test, text in kinds[kind]}


class PlainRunner(DiscoverRunner):
    def suite_result(self, suite, result, **options):
        PLAIN_RESULTS.write_text(json.dumps([result.testsRun, results(result)]))
        return 0


class Runner(DiscoverRunner):
    def setup_databases(self, **options):
        hook_django()
        databases = super().setup_databases(**options)
        self._held = Held()
        run_tests_in(self._held)
        return databases

    def suite_result(self, suite, result, **options):
        (plain_count, plain), held = json.loads(PLAIN_RESULTS.read_text()), results(result)
        found = {}
        for name in plain.keys() | held.keys():
            (expected, _), (kind, text) = (it.get(name, ["passed", ""]) for it in (plain, held))
            if kind != expected:
                found[name] = f"{kind}, but {expected} in the plain run\n{text}"
        counts = self._held.counts
        print(f"Django, held: {result.testsRun} tests, {len(found)} differ; {dict(counts)}")
        unlisted = differences.report(found, differences.DJANGO_HELD)
        assert result.testsRun == plain_count, f"the plain run had {plain_count} tests"
        assert counts["with_writes"] >= MIN_WRITING_TESTS, "too few tests wrote in a held session"
        return unlisted
