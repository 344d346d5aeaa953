"""Each kind of hooked pool, as an asynchronous function that runs a statement."""

import asyncio
from contextlib import asynccontextmanager, closing
from functools import partial

import asyncpg
import django_project  # noqa: F401
import psycopg_pool
from django.db import connections
from engines import make_engine
from support import PROXY_URL

import accede.asyncpg
import accede.psycopg

SIZE = 4


@asynccontextmanager
async def sqlalchemy_sync(driver):
    def run(statement):
        with engine.begin() as connection:
            connection.exec_driver_sql(statement)

    engine = make_engine(driver, size=SIZE)
    # The pool that replaces the first needs a gate too.
    engine.dispose()
    yield partial(asyncio.to_thread, run)
    engine.dispose()


@asynccontextmanager
async def sqlalchemy_async(driver):
    async def run(statement):
        async with engine.begin() as connection:
            await connection.exec_driver_sql(statement)

    engine = make_engine(driver, size=SIZE)
    yield run
    await engine.dispose()


@asynccontextmanager
async def psycopg_sync():
    def run(statement):
        with pool.connection() as connection:
            connection.execute(statement)

    with accede.psycopg.install(psycopg_pool.ConnectionPool(PROXY_URL, open=False)) as pool:
        yield partial(asyncio.to_thread, run)


@asynccontextmanager
async def psycopg_async():
    async def run(statement):
        async with pool.connection() as connection:
            await connection.execute(statement)

    async with psycopg_pool.AsyncConnectionPool(PROXY_URL, open=False) as pool:
        accede.psycopg.install(pool)
        yield run


@asynccontextmanager
async def asyncpg_pool():
    async with asyncpg.create_pool(PROXY_URL, min_size=0, max_size=SIZE) as pool:
        yield accede.asyncpg.install(pool).execute


@asynccontextmanager
async def django_pool():
    def run(statement):
        with closing(connections["default"]) as connection, connection.cursor() as cursor:
            cursor.execute(statement)

    pool = connections["default"].pool
    pool.open()
    pool.resize(2, SIZE)
    yield partial(asyncio.to_thread, run)
    connections["default"].close_pool()


POOLS = {
    "sqlalchemy": partial(sqlalchemy_sync, "psycopg"),
    "sqlalchemy-async": partial(sqlalchemy_async, "asyncpg"),
    "sqlalchemy-mysql": partial(sqlalchemy_sync, "mysqldb"),
    "sqlalchemy-async-mysql": partial(sqlalchemy_async, "aiomysql"),
    "psycopg": psycopg_sync,
    "psycopg-async": psycopg_async,
    "asyncpg": asyncpg_pool,
    "django": django_pool,
}
