"""What the scripts share. test_unmarked.py runs each in a process that has never had an XID."""

import os
from concurrent.futures import ThreadPoolExecutor

import psycopg

import accede.psycopg

PROXY_URL = os.environ["ACCEDE_TEST_PROXY_URL"]


def write(url=PROXY_URL, **options):
    """Returns whether the write was allowed."""
    with accede.psycopg.install(psycopg.connect(url, autocommit=True, **options)) as connection:
        try:
            connection.execute("INSERT INTO customer (email) VALUES (gen_random_uuid()::text)")
        except psycopg.NotSupportedError:
            return False
    return True


def in_thread(work):
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(work).result()


def begin():
    with accede.transaction("test"):
        pass
