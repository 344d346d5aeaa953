"""Writes with every driver, before and after the first transaction."""

import asyncio
from uuid import uuid4

import sqlalchemy as sa
from engines import ASYNC, MYSQL_ASYNC, MYSQL_SYNC, SYNC, make_engine
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.util import greenlet_spawn
from support import DIRECT_URL, HELD_URL, MYSQL_DIRECT_URL, MYSQL_URL, PROXY_URL, emails, insert
from writing import begin

import accede.sqlalchemy


def engine_for(driver, url):
    dialect = "mysql" if url.startswith("mysql") else "postgresql"
    create = create_async_engine if driver in ASYNC + MYSQL_ASYNC else sa.create_engine
    return accede.sqlalchemy.install(create(sa.make_url(url).set(drivername=f"{dialect}+{driver}")))


def plain(engine):
    return getattr(engine, "sync_engine", engine)


def is_allowed(engine):
    try:
        with plain(engine).begin() as db:
            db.exec_driver_sql(insert(uuid4()))
    except sa.exc.DBAPIError as error:
        if "accede" not in str(error.orig):
            raise
        return False
    return True


def main():
    proxied = [engine_for(driver, PROXY_URL) for driver in SYNC + ASYNC]
    proxied += [engine_for(driver, MYSQL_URL) for driver in MYSQL_SYNC + MYSQL_ASYNC]
    proxied.append(engine_for("psycopg", HELD_URL))
    direct = [engine_for(driver, DIRECT_URL) for driver in SYNC + ASYNC]
    direct.append(engine_for("pymysql", MYSQL_DIRECT_URL))
    required = [make_engine(driver) for driver in SYNC + ASYNC]

    assert all(map(is_allowed, proxied + direct))
    assert not any(map(is_allowed, required))

    # Never committed, because nothing subscribes to this topic.
    with proxied[0].connect() as db:
        accede.sqlalchemy.publish(db, "seeded", {})

    prefix = str(uuid4())
    with proxied[0].connect() as open_before:
        open_before.exec_driver_sql(insert(prefix))
        begin()
        open_before.commit()
    assert emails(prefix) == {""}

    assert not any(map(is_allowed, proxied))
    assert all(map(is_allowed, direct))
    with accede.job():
        assert all(map(is_allowed, proxied + direct + required))
    for engine in proxied + direct + required:
        plain(engine).dispose()


asyncio.run(greenlet_spawn(main))
