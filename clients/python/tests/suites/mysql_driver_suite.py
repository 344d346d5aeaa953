"""Runs the tests of PyMySQL or mysqlclient directly and through the proxy, and compares them."""

import json
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path
from urllib.parse import urlsplit
from xml.etree import ElementTree

import differences
from support import MYSQL_DIRECT_URL, direct, own_proxy

DATABASES = ["driver_suite_1", "driver_suite_2"]
MIN_PASSED = 120


def for_pymysql(source, login):
    databases = [{**login, "passwd": "", "db": it, "local_infile": True} for it in DATABASES]
    (source / "pymysql/tests/databases.json").write_text(json.dumps(databases))
    # The tests import this module, which the standard library no longer has.
    (source / "imp.py").write_text("from importlib import reload\n")
    # These two connect to ports of their own choice.
    return ["pymysql/tests", "-k", "not test_issue_17 and not test_issue_34"]


def for_mysqlclient(source, login):
    options = {**login, "database": DATABASES[0], "default-character-set": "utf8mb4"}
    lines = ["[MySQLdb-tests]", *(f"{name} = {value}" for name, value in options.items())]
    (source / "tests/default.cnf").write_text("\n".join(lines) + "\n")
    return ["tests"]


def run(configure, source, url):
    """Returns each test's result, and the details of those that did not pass."""
    for name in DATABASES:
        direct(f"DROP DATABASE IF EXISTS {name}", url=MYSQL_DIRECT_URL)
        direct(f"CREATE DATABASE {name} CHARACTER SET utf8mb4", url=MYSQL_DIRECT_URL)
    address, report = urlsplit(url), source / "report.xml"
    arguments = configure(source, {"host": address.hostname, "port": address.port, "user": "root"})
    report.unlink(missing_ok=True)
    options = ["-c", os.devnull, "--rootdir", source, "--junit-xml", report, "-p", "no:django"]
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *options, *arguments]
    subprocess.run([*command, "--continue-on-collection-errors"], cwd=source, capture_output=True)
    results, details = {}, {}
    for case in ElementTree.parse(report).iter("testcase"):
        name = f"{case.get('classname')}.{case.get('name')}"
        results[name] = "passed"
        for outcome in (it for it in case if it.tag in ("failure", "error", "skipped")):
            results[name], details[name] = outcome.tag, outcome.text or ""
    return results, details


def main(driver, source):
    configure = {"pymysql": for_pymysql, "mysqlclient": for_mysqlclient}[driver]
    plain, plain_details = run(configure, Path(source), MYSQL_DIRECT_URL)
    # The tests' connections are not hooked.
    with own_proxy(MYSQL_DIRECT_URL, "--require-transaction=false") as port:
        proxied, details = run(configure, Path(source), f"mysql://127.0.0.1:{port}")
    counts, proxied_counts = Counter(plain.values()), Counter(proxied.values())
    print(f"{driver} directly: {dict(counts)}; through the proxy: {dict(proxied_counts)}")
    found = {
        name: f"{plain.get(name)} directly, {proxied.get(name)} through the proxy\n"
        + (details.get(name) or plain_details.get(name, ""))
        for name in plain.keys() | proxied.keys()
        if plain.get(name) != proxied.get(name)
    }
    assert counts["passed"] >= MIN_PASSED, "too few tests pass for a comparison to prove anything"
    return differences.report(found, differences.MYSQL_DRIVERS)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) > 0)
