"""Chooses the hook for a connection that an ORM has opened."""

from typing import Any

from .connection import Link, links
from .errors import mysql_package
from .mysql import drivers as mysql_drivers
from .postgresql import dbapi


def hook(driver: Any) -> Link:
    link = links.get(driver)
    if link is None or isinstance(link, dbapi.DbApiLink):
        packages = {base.__module__.partition(".")[0] for base in driver.__class__.__mro__}
        if "psycopg" in packages:
            from ..psycopg import _hook_connection as hook_psycopg

            hook_psycopg(driver)
        elif "asyncpg" in packages:
            from ..asyncpg import _hook_connection as hook_asyncpg

            hook_asyncpg(driver)
        elif mysql_package(driver):
            mysql_drivers.hook(driver)
        else:
            dbapi.install(driver)
    return links[driver]
