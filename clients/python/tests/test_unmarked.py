"""Code without a context, before and after a process's first XID, and the mark `job`."""

import asyncio
import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine
from support import (
    DIRECT_URL,
    HELD_URL,
    MYSQL_URL,
    PROXY_URL,
    connect,
    emails,
    insert,
    rolled_back,
    run_late,
    unique,
)

import accede.sqlalchemy

TESTS = Path(__file__).parent


def run_script(name, *arguments, **variables):
    path = os.pathsep.join(filter(None, [str(TESTS), os.environ.get("PYTHONPATH")]))
    command = [sys.executable, TESTS / "projects/scripts" / name, *arguments]
    environment = {**os.environ, "PYTHONPATH": path, **variables}
    subprocess.run(command, env=environment, check=True, timeout=300)


def test_a_script_needs_no_mark_until_its_first_transaction():
    run_script("seed.py")


def test_a_server_refuses_what_its_caller_has_lost_and_warns_once_of_its_own_writes():
    run_script("server.py")


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_a_worker_learns_of_its_parents_xid_but_not_of_its_siblings(method):
    run_script("workers.py", method)


def test_a_worker_of_billiard_inherits_no_mark():
    run_script("billiard_pool.py")


def test_a_pools_thread_keeps_no_scope_where_threads_inherit_the_context():
    run_script("threads.py", PYTHON_THREAD_INHERIT_CONTEXT="1")


def test_a_subinterpreter_needs_a_mark_or_an_xid():
    run_script("interpreters.py")


def test_other_libraries_are_hooked_when_all_imports_are_lazy():
    run_script("lazy_imports.py", PYTHON_LAZY_IMPORTS="all")


def test_a_command_of_flask_needs_no_mark_after_a_transaction():
    run_script("flask_commands.py")


def test_djangos_earlier_middleware_cannot_write_for_a_transactions_first_request():
    run_script("first_request.py")


def test_alembic_migrates_through_the_proxy_without_a_coordinator(tmp_path):
    urls = [url.replace("postgres:", "postgresql+psycopg:") for url in (PROXY_URL, HELD_URL)]
    urls.append(MYSQL_URL.replace("mysql:", "mysql+pymysql:"))
    run_script("migrations.py", tmp_path, *urls, ACCEDE_COORDINATOR="")


def test_unittest_needs_no_marks_after_a_transaction():
    run_script("plain_unittest.py")


def write(email, url=PROXY_URL):
    with connect(url) as connection:
        connection.execute(insert(email))


def test_a_job_is_ordinary_or_joins_its_caller():
    @accede.job
    async def job(name):
        write(prefix + name)

    prefix = unique()
    asyncio.run(job("alone"))
    with rolled_back():
        asyncio.run(job("joined"))
        with accede.local():
            asyncio.run(job("stepped out"))
        with accede.use_xid(None), pytest.raises(psycopg.NotSupportedError):
            asyncio.run(job("suspended"))
    with accede.job():
        with rolled_back():
            write(f"{prefix}begun")
        write(f"{prefix}after")
    assert emails(prefix) == {"alone", "stepped out", "after"}


def test_on_a_direct_connection_the_capture_refuses_local_but_no_job():
    prefix = unique()
    accede.job(write)(f"{prefix}job", DIRECT_URL)
    with pytest.raises(psycopg.NotSupportedError):
        accede.local(write)(f"{prefix}local", DIRECT_URL)
    assert emails(prefix) == {"job"}


def test_sqlite_refuses_only_writes_under_an_xid(tmp_path):
    def add(name):
        with engine.begin() as db:
            db.execute(sa.text("INSERT INTO note VALUES (:name)"), {"name": name})

    async def add_async(name):
        engine = accede.sqlalchemy.install(create_async_engine(f"sqlite+aiosqlite:///{file}"))
        try:
            async with engine.begin() as db:
                await db.exec_driver_sql("INSERT INTO note VALUES (?)", (name,))
        finally:
            await engine.dispose()

    file = tmp_path / "notes"
    engine = accede.sqlalchemy.install(sa.create_engine(f"sqlite:///{file}"))
    with engine.begin() as db:
        db.exec_driver_sql("CREATE TABLE note (name text)")
    add("unmarked")
    with accede.transaction("test"), engine.connect() as db:
        assert db.scalar(sa.text("SELECT count(*) FROM note")) == 1
        for refused in (add, lambda name: asyncio.run(add_async(name))):
            with pytest.raises(sa.exc.NotSupportedError, match="cannot join"):
                refused("refused")
        accede.local(add)("local")
    run_late(lambda: add("late"), commits=True)
    with suppress(sa.exc.NotSupportedError):
        run_late(lambda: add("too late"), commits=False)
    with engine.connect() as db:
        assert set(db.scalars(sa.text("SELECT * FROM note"))) == {"unmarked", "local", "late"}
    engine.dispose()
