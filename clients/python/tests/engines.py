"""SQLAlchemy's engines, on each driver."""

import asyncio

import pytest
from sqlalchemy import Column, Integer, Text, create_engine, make_url
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import declarative_base
from sqlalchemy.util import greenlet_spawn
from support import MYSQL_URL, PROXY_URL, REQUIRED, unique

import accede.sqlalchemy

SYNC, ASYNC = ["psycopg", "psycopg2", "pg8000"], ["psycopg_async", "asyncpg"]
MYSQL_SYNC, MYSQL_ASYNC = ["pymysql", "mysqldb"], ["aiomysql", "asyncmy"]


class Customer(declarative_base()):
    __tablename__ = "customer"
    id, email = Column(Integer, primary_key=True), Column(Text)


def make_engine(driver, size=2, url=None):
    dialect, required = "postgresql", {"options": REQUIRED}
    if driver in MYSQL_SYNC + MYSQL_ASYNC:
        dialect, required, url = "mysql", {}, url or MYSQL_URL
    if driver == "asyncpg":
        required = {"server_settings": {"accede.xid": "required"}}
    if driver == "pg8000":
        required = {"startup_params": {"accede.xid": "required"}}
    engine = (create_engine if driver in SYNC + MYSQL_SYNC else create_async_engine)(
        make_url(url or PROXY_URL).set(drivername=f"{dialect}+{driver}"),
        connect_args=required,
        pool_size=size,
        max_overflow=0,
        pool_pre_ping=True,
    )
    return accede.sqlalchemy.install(engine)


def on_every_driver(test, url=None, drivers=(*SYNC, *ASYNC)):
    """Runs `test(engine, prefix)` on one connection. Async engines run it as their own API does."""

    @pytest.mark.parametrize("driver", drivers)
    def run(driver):
        def with_engine():
            engine = make_engine(driver, size=1, url=url)
            engine = getattr(engine, "sync_engine", engine)
            try:
                test(engine, unique())
            finally:
                engine.dispose()

        with_engine() if driver in SYNC + MYSQL_SYNC else asyncio.run(greenlet_spawn(with_engine))

    return run


def on_every_mysql_driver(test):
    return on_every_driver(test, drivers=MYSQL_SYNC + MYSQL_ASYNC)
