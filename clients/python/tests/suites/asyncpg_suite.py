"""Runs asyncpg's tests directly and through a proxy, and compares their results."""

import os
import socket
import subprocess
import sys
import unittest
from collections import Counter
from contextlib import contextmanager
from urllib.parse import urlsplit

import differences
from asyncpg._testbase import ClusterTestCase, HotStandbyTestCase
from support import DIRECT_URL, wait_for

SERVER = urlsplit(DIRECT_URL)
# The tests name this database, so it needs a proxy of its own.
DATABASE = "postgres"
MIN_PASSED = 250


@contextmanager
def proxy():
    accede, url = os.environ["ACCEDE_TEST_DAEMON"], SERVER._replace(path=DATABASE).geturl()
    for step in ("create", "capture"):
        subprocess.run([accede, "schema", step, url], check=True, stdout=subprocess.DEVNULL)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]

    def listens():
        assert process.poll() is None, "the proxy has exited"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    # The tests' connections are not hooked.
    flags = ["--listen", f"127.0.0.1:{port}", "--require-transaction=false"]
    with subprocess.Popen([accede, "proxy", url, *flags]) as process:
        try:
            wait_for(listens)
            yield port
        finally:
            process.terminate()


def database_tests(suite):
    """Leaves out the tests that need no server, and those that would start their own."""
    for test in suite:
        if isinstance(test, unittest.TestSuite):
            yield from database_tests(test)
        elif isinstance(test, ClusterTestCase) and not isinstance(test, HotStandbyTestCase):
            yield test


def run(directory, port):
    """Returns each test's result, and the tracebacks of those that failed."""
    os.environ.update(
        PGHOST=SERVER.hostname, PGPORT=str(port), PGUSER=SERVER.username, PGDATABASE=DATABASE
    )
    # The server has no TLS. If asyncpg asks for it and is canceled while it connects, it abandons a
    # future, which fails whichever test is running when the garbage collector finds it.
    os.environ["PGSSLMODE"] = "disable"
    loader, outcome, results, tracebacks = unittest.TestLoader(), unittest.TestResult(), {}, {}
    suite = unittest.TestSuite(database_tests(loader.discover(directory)))
    assert not loader.errors, loader.errors
    outcome.addSuccess = lambda test: results.setdefault(test.id(), "passed")
    suite.run(outcome)
    results.update((differences.name_of(test), "skipped") for test, _ in outcome.skipped)
    for test, text in outcome.failures + outcome.errors:
        name = differences.name_of(test)
        results[name], tracebacks[name] = "failed", text
    return results, tracebacks


def main(directory):
    with proxy() as port:
        direct, direct_tracebacks = run(directory, SERVER.port)
        proxied, tracebacks = run(directory, port)
    counts = Counter(direct.values())
    print(f"asyncpg directly: {dict(counts)}; through the proxy: {dict(Counter(proxied.values()))}")
    for name in sorted(name for name in direct if direct[name] == proxied.get(name) == "failed"):
        print(f"fails both ways: {name}: {direct_tracebacks[name].strip().splitlines()[-1]}")
    found = {
        name: f"{direct.get(name)} directly, {proxied.get(name)} through the proxy\n"
        + (tracebacks.get(name) or direct_tracebacks.get(name, ""))
        for name in direct.keys() | proxied.keys()
        if direct.get(name) != proxied.get(name)
    }
    assert counts["passed"] >= MIN_PASSED, "too few tests pass for a comparison to prove anything"
    return differences.report(found, differences.ASYNCPG)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]) > 0)
