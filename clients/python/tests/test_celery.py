"""Real Celery workers, whose tasks begin transactions."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import psycopg
import pytest
from celery import Celery, shared_task
from support import (
    HELD_DIRECT_URL,
    HELD_URL,
    connect,
    django_database,
    emails,
    insert,
    own_schema,
    rolled_back,
    unique,
    wait_for,
)

import accede

WORKER = [sys.executable, Path(__file__).parent / "projects/worker/worker.py"]
WRITTEN = {"task", "thread refused", "after order", "on_failure", "request failed", "after fail"}


@pytest.fixture(scope="module")
def schema():
    with own_schema() as options:
        subprocess.run([*WORKER, "django", "migrate"], env=variables(options, ""), check=True)
        yield options


def variables(schema, prefix):
    database = json.dumps(django_database(HELD_URL, options=schema))
    url = HELD_URL.replace("postgres:", "postgresql+psycopg:")
    return {**os.environ, "DATABASE": database, "URL": url, "PREFIX": prefix, "C_FORCE_ROOT": "1"}


@contextmanager
def running(stack, pool, schema, prefix):
    """Gives a function that waits for a condition, as long as the process runs."""

    def until(condition):
        wait_for(lambda: condition() or process.poll() is not None)
        assert process.poll() is None, "the process has exited"

    with subprocess.Popen([*WORKER, stack, pool], env=variables(schema, prefix)) as process:
        try:
            yield until
        finally:
            process.terminate()


def rows(schema, query, prefix):
    with psycopg.connect(HELD_DIRECT_URL, options=schema) as connection:
        return set(connection.execute(query, [f"{prefix}%"]))


@pytest.mark.parametrize("pool", ["prefork", "threads", "solo"])
@pytest.mark.parametrize("stack", ["django", "sqlalchemy"])
def test_a_worker_needs_no_marks(stack, pool, schema):
    prefix = unique()
    with running(stack, pool, schema, prefix) as until:
        until(lambda: emails(prefix, HELD_DIRECT_URL) >= WRITTEN)
    assert emails(prefix, HELD_DIRECT_URL) == {*WRITTEN, "shutdown"}
    if stack == "django":
        query = "SELECT status FROM django_celery_results_taskresult WHERE task_id LIKE %s"
        assert rows(schema, query, prefix) == {("SUCCESS",), ("FAILURE",)}


def test_beat_keeps_its_schedule_in_the_database(schema):
    prefix = unique()
    query = "SELECT FROM django_celery_beat_periodictask WHERE name LIKE %s AND total_run_count > 0"
    with running("django", "beat", schema, prefix) as until:
        until(lambda: rows(schema, query, prefix))


@pytest.mark.filterwarnings("error::celery.exceptions.DuplicateTaskNameWarning")
def test_a_task_joins_its_callers_transaction_even_if_it_is_marked_for_its_worker():
    def write(name):
        with connect() as connection:
            connection.execute(insert(prefix + name))

    app, prefix = Celery(broker="memory://"), unique()
    app.conf.task_always_eager = True
    plain = app.task(name="plain")(write)
    marked = app.task(name="marked")(accede.local(write))

    @shared_task(name="bound", bind=True)
    @accede.local()
    def bound(task, name):
        write(name)

    @app.task(name="audit")
    def audit(name):
        with accede.local():
            write(name)

    with rolled_back():
        for task in (plain, marked, bound):
            task(f"{task.name} called")
            task.apply([f"{task.name} applied"], throw=True)
            task.delay(f"{task.name} eager").get()
        audit("audit")
    marked("outside")
    assert emails(prefix) == {"audit", "outside"}
