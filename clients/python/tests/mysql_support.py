"""What the tests on MySQL share."""

import asyncio
import importlib
import inspect
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pymysql
import pytest
from support import (
    MYSQL_DIRECT_URL,
    MYSQL_URL,
    direct,
    emails,
    mysql_login,
    unique,
    wait_for,
)

import accede.mysql

DRIVERS = ["pymysql", "MySQLdb", "aiomysql", "asyncmy"]


def kept(prefix):
    return emails(prefix, MYSQL_DIRECT_URL)


def ask(statement, *parameters):
    return direct(statement, *parameters, url=MYSQL_DIRECT_URL)


def create_tables():
    """Like the first two of PostgreSQL's. A test's subprocess finds them there."""
    if ask("SHOW TABLES LIKE 'customer'"):
        return
    ask("CREATE TABLE customer (id serial PRIMARY KEY, email varchar(200) NOT NULL UNIQUE)")
    ask(
        "CREATE TABLE orders (id serial PRIMARY KEY, customer_id bigint unsigned NOT NULL, "
        "FOREIGN KEY (customer_id) REFERENCES customer (id) ON DELETE CASCADE)"
    )
    ask("INSERT INTO customer (email) VALUES " + ", ".join(f"('c{n}')" for n in range(1, 21)))
    ask("INSERT INTO orders (customer_id) SELECT id FROM customer")


def kill(session):
    ask(f"KILL {session}")
    wait_for(lambda: not ask("SELECT 1 FROM information_schema.processlist WHERE id = %s", session))


def survive_a_deadlock(run, repeat):
    """Two threads add to the same two rows in opposite orders, so InnoDB aborts one.

    `run(statements)` is a local transaction, and `repeat(work)` puts the retries around it.
    """
    ids, barrier, runs = [unique(), unique()], threading.Barrier(2), []

    def statements(order):
        runs.append(order)
        for id_ in order:
            yield f"UPDATE balance SET version = version + 1 WHERE id = '{id_}'"
            if runs.count(order) == 1 and id_ == order[0]:
                barrier.wait(60)

    ask("INSERT INTO balance VALUES (%s, 0), (%s, 0)", *ids)
    with ThreadPoolExecutor(2) as threads:
        list(threads.map(lambda it: repeat(lambda: run(statements(it))), [ids, ids[::-1]]))
    assert ask("SELECT version FROM balance WHERE id IN %s", ids) == [(2,), (2,)]
    assert len(runs) > 2


@contextmanager
def deadlock_with(email):
    """Gives a statement that aborts the open local transaction that has added this customer."""

    def wait_for_customer():
        cursor.execute("SELECT 1 FROM customer WHERE email = %s FOR UPDATE", [email])
        rival.rollback()

    rival, ids = pymysql.connect(**mysql_login(MYSQL_DIRECT_URL)), [unique() for _ in range(50)]
    with rival, rival.cursor() as cursor, ThreadPoolExecutor(1) as thread:
        # InnoDB aborts the transaction that has written less.
        cursor.executemany("INSERT INTO balance VALUES (%s, %s)", [(id_, 0) for id_ in ids])
        thread.submit(wait_for_customer)
        yield f"UPDATE balance SET version = 1 WHERE id = '{ids[0]}'"


with_both_retries = pytest.mark.parametrize(
    "repeat",
    [
        accede.transaction("test")(accede.retry),
        accede.transaction("test", retries=5)(lambda work: work()),
    ],
    ids=["retry", "retries"],
)


class Raw:
    """A hooked connection of any driver, with the same asynchronous methods."""

    def __init__(self, driver, url=MYSQL_URL, **options):
        self.driver, self._options = importlib.import_module(driver), mysql_login(url) | options
        if driver == "aiomysql":
            self._options["db"] = self._options.pop("database")

    async def __aenter__(self):
        connection = await self.done(self.driver.connect(**self._options))
        self.connection = accede.mysql.install(connection)
        return self

    async def __aexit__(self, *error):
        with suppress(self.connection.Error):
            self.connection.close()

    async def call(self, name, *arguments):
        return await self.done(getattr(self.connection, name)(*arguments))

    async def run(self, *statement, method="execute"):
        """Returns the first row."""
        cursor = await self.call("cursor")
        await self.done(getattr(cursor, method)(*statement))
        row = await self.done(cursor.fetchone()) if cursor.description else None
        await self.done(cursor.close())
        return row

    async def setting(self):
        return (await self.run("SHOW accede.xid"))[0]

    @staticmethod
    async def done(result):
        return await result if inspect.isawaitable(result) else result


def on_drivers(*drivers, **options):
    """Runs `test(raw, prefix)`."""

    def decorate(test):
        @pytest.mark.parametrize("driver", drivers or DRIVERS)
        def run(driver):
            async def main():
                async with Raw(driver, **options) as raw:
                    await test(raw, unique())

            asyncio.run(main())

        return run

    return decorate
