"""A caught failure to connect or to begin, after which a program may have skipped its writes."""

import asyncio
import select
import socket
import socketserver
import threading
from contextlib import closing, contextmanager, suppress

import asyncpg
import django_project  # noqa: F401
import psycopg
import pytest
from django.db import Error, connections
from django.db.utils import load_backend
from engines import ASYNC, MYSQL_ASYNC, MYSQL_SYNC, SYNC, make_engine, on_every_driver
from psycopg_pool import ConnectionPool, PoolTimeout
from sqlalchemy import make_url, text
from sqlalchemy.exc import DBAPIError
from support import DIRECT_URL, PROXY_URL, wait_for

import accede
import accede.asyncpg
import accede.psycopg


class Cable(socketserver.ThreadingTCPServer):
    """Leads to a server. While it is cut, it closes every connection."""

    daemon_threads = True

    def __init__(self, url):
        super().__init__(("127.0.0.1", 0), None)
        self._target, self._clients, self._is_cut = make_url(url), [], False
        own = self._target.set(host="127.0.0.1", port=self.server_address[1])
        self.url = own.render_as_string(hide_password=False)
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def __exit__(self, *error):
        self.shutdown()
        self.server_close()

    def finish_request(self, client, address):
        if self._is_cut:
            return
        self._clients.append(client)
        target = self._target.host, self._target.port
        with suppress(OSError, ValueError), socket.create_connection(target) as server:
            while data := (source := select.select([client, server], [], [])[0][0]).recv(65536):
                (server if source is client else client).sendall(data)

    @contextmanager
    def cut(self):
        self._is_cut = True
        while self._clients:
            with suppress(OSError):
                self._clients.pop().shutdown(socket.SHUT_RDWR)
        try:
            yield
        finally:
            self._is_cut = False


def refused():
    return pytest.raises(accede.RolledBackError, match="could not be reached")


def check_outage(cable, read, errors):
    read()
    with cable.cut():
        # The first finds its connection stale, and the second gets none.
        for _ in range(2):
            with refused(), accede.transaction("test"), pytest.raises(errors):
                read()
        with accede.transaction("test"), accede.local(), pytest.raises(errors):
            read()
    with accede.transaction("test"):
        with cable.cut(), pytest.raises(errors):
            read()
        read()


def read_from(engine):
    with engine.begin() as connection:
        connection.execute(text("SELECT 1"))


def on_all_drivers(test):
    return on_every_driver(test, drivers=[*SYNC, *ASYNC, *MYSQL_SYNC, *MYSQL_ASYNC])


@on_all_drivers
def test_an_engine_must_reach_the_proxy_again(engine, prefix):
    with Cable(engine.url) as cable:
        driver = "psycopg_async" if engine.driver == "psycopg" and engine.pool._is_asyncio else None
        own = make_engine(driver or engine.driver, size=1, url=cable.url)
        own = getattr(own, "sync_engine", own)
        read_from(own)
        with cable.cut():
            pass
        with accede.transaction("test"):
            # The pool's ping fails, and it replaces the connection.
            own.connect().close()
        own.pool._pre_ping = False
        check_outage(cable, lambda: read_from(own), (DBAPIError, OSError, asyncpg.PostgresError))
        own.dispose()


def test_a_database_without_a_proxy_does_not_count():
    with Cable(DIRECT_URL) as cable:
        engine = make_engine("psycopg", url=cable.url)
        read_from(engine)
        with cable.cut(), accede.transaction("test"), pytest.raises(DBAPIError):
            read_from(engine)
        engine.dispose()


def test_a_statement_through_another_address_does_not_make_up_for_it():
    with Cable(PROXY_URL) as cable, cable.cut():
        dead, alive = make_engine("psycopg", url=cable.url), make_engine("psycopg")
        with refused(), accede.transaction("test"):
            with suppress(DBAPIError):
                read_from(dead)
            read_from(alive)
        alive.dispose()


@pytest.mark.parametrize("alias", ["second", "mysql"])
def test_django_must_reach_the_proxy_again(alias):
    def read():
        try:
            connection.set_autocommit(False)
            connection.cursor().execute("SELECT 1")
            connection.commit()
            connection.set_autocommit(True)
        except Error:
            connection.close()
            raise

    settings = connections.settings[alias]
    with Cable(f"tcp://{settings['HOST']}:{settings['PORT']}") as cable:
        own = {**settings, "HOST": "127.0.0.1", "PORT": cable.server_address[1]}
        with closing(load_backend(own["ENGINE"]).DatabaseWrapper(own, alias)) as connection:
            check_outage(cable, read, Error)


def test_a_pool_of_psycopg_counts_if_it_cannot_connect_but_not_if_it_is_busy():
    def begin(pool):
        with pool.connection() as connection, connection.transaction():
            pass

    with Cable(PROXY_URL) as cable, ConnectionPool(cable.url, min_size=1) as pool:
        accede.psycopg.install(pool)
        with pool.connection(), accede.transaction("test"), pytest.raises(PoolTimeout):
            pool.getconn(timeout=0.01)
        with cable.cut():
            with refused(), accede.transaction("test"), suppress(psycopg.OperationalError):
                begin(pool)
            wait_for(lambda: pool.get_stats().get("connections_errors"))
            with refused(), accede.transaction("test"), suppress(PoolTimeout):
                pool.getconn(timeout=0.01)


def test_a_pool_of_asyncpg_must_reach_the_proxy_again():
    async def fail(pool):
        with cable.cut(), pytest.raises((OSError, asyncpg.PostgresError)):
            await pool.fetch("SELECT 1")

    async def main():
        async with accede.asyncpg.install(await asyncpg.create_pool(cable.url, min_size=0)) as pool:
            with refused():
                await accede.transaction("test")(fail)(pool)
            async with accede.transaction("test"):
                await fail(pool)
                await pool.fetch("SELECT 1")

    with Cable(PROXY_URL) as cable:
        asyncio.run(main())
