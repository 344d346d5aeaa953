"""A subinterpreter has its own copy of the package, which sees none of its parent's XIDs."""

import os
from concurrent.futures import InterpreterPoolExecutor
from contextlib import closing
from urllib.parse import urlsplit

import pymysql

import accede.mysql


def write():
    """Returns whether the write was allowed. PyMySQL is pure Python, so it loads here."""
    url = urlsplit(os.environ["ACCEDE_TEST_MYSQL_PROXY_URL"])
    login = {"host": url.hostname, "port": url.port, "user": url.username, "password": url.password}
    connection = pymysql.connect(**login, database=url.path[1:], ssl_disabled=True)
    with closing(accede.mysql.install(connection)):
        try:
            connection.cursor().execute("INSERT INTO ledger (account, version) VALUES (uuid(), 1)")
            connection.commit()
        except pymysql.NotSupportedError:
            return False
    return True


def write_in(xid):
    with accede.use_xid(xid) if xid else accede.job():
        return write()


if __name__ == "__main__":
    with InterpreterPoolExecutor(1) as pool, accede.transaction("test") as xid:
        assert not pool.submit(write).result()
        assert pool.submit(write_in, None).result()
        assert pool.submit(write_in, xid).result()
