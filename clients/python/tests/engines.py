"""SQLAlchemy's engines, on each driver."""

import asyncio

import pytest
from sqlalchemy import Column, Integer, Text, create_engine, make_url
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import declarative_base
from sqlalchemy.util import greenlet_spawn
from support import PROXY_URL, REQUIRED, unique

import accede.sqlalchemy

SYNC, ASYNC = ["psycopg", "psycopg2", "pg8000"], ["psycopg_async", "asyncpg"]


class Customer(declarative_base()):
    __tablename__ = "customer"
    id, email = Column(Integer, primary_key=True), Column(Text)


def make_engine(driver, size=2, url=PROXY_URL):
    required = {"options": REQUIRED}
    if driver == "asyncpg":
        required = {"server_settings": {"accede.xid": "required"}}
    if driver == "pg8000":
        required = {"startup_params": {"accede.xid": "required"}}
    engine = (create_engine if driver in SYNC else create_async_engine)(
        make_url(url).set(drivername=f"postgresql+{driver}"),
        connect_args=required,
        pool_size=size,
        max_overflow=0,
        pool_pre_ping=True,
    )
    return accede.sqlalchemy.install(engine)


def on_every_driver(test, url=PROXY_URL):
    """Runs `test(engine, prefix)` on one connection. Async engines run it as their own API does."""

    @pytest.mark.parametrize("driver", SYNC + ASYNC)
    def run(driver):
        def with_engine():
            engine = make_engine(driver, size=1, url=url)
            engine = getattr(engine, "sync_engine", engine)
            try:
                test(engine, unique())
            finally:
                engine.dispose()

        with_engine() if driver in SYNC else asyncio.run(greenlet_spawn(with_engine))

    return run
