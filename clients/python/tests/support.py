"""What the tests share: the harness's servers, and ways to look at them."""

import asyncio
import base64
import contextvars
import functools
import hmac
import itertools
import json
import os
import random
import socket
import subprocess
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

import asyncpg
import psycopg
import pymysql
import requests
import uvicorn
from werkzeug.serving import make_server

import accede.asyncpg
import accede.psycopg
import accede.wsgi
from accede._coordinator import poller

COORDINATOR = os.environ["ACCEDE_COORDINATOR"]
PROXY_URL = os.environ["ACCEDE_TEST_PROXY_URL"]
DIRECT_URL = os.environ["ACCEDE_TEST_DIRECT_URL"]
HELD_URL = os.environ["ACCEDE_TEST_HELD_URL"]
HELD_DIRECT_URL = os.environ["ACCEDE_TEST_HELD_DIRECT_URL"]
OTHER_URL = os.environ["ACCEDE_TEST_OTHER_URL"]
OTHER_DIRECT_URL = os.environ["ACCEDE_TEST_OTHER_DIRECT_URL"]
RECEIVER = os.environ["ACCEDE_TEST_RECEIVER"]
SECRETS = os.environ["ACCEDE_TEST_SECRETS"].split()
OTHER_SECRET = "whsec_" + "A" * 32
MARIADB_URL = os.environ["ACCEDE_TEST_MARIADB_URL"]
MYSQL_URL = os.environ["ACCEDE_TEST_MYSQL_PROXY_URL"]
MYSQL_DIRECT_URL = os.environ["ACCEDE_TEST_MYSQL_DIRECT_URL"]
REQUIRED = "-c accede.xid=required"
SETTINGS = {"accede.xid": "required"}
PLAIN_WRITE = "SET LOCAL accede.xid = ''"
CONFLICT = "DO $$ BEGIN RAISE serialization_failure USING MESSAGE = 'conflict'; END $$"
XID, OTHER_XID = "000c1f40a2e00001", "000c1f40a2e00002"


class AbortError(Exception):
    pass


def unique():
    return uuid.uuid4().hex


def mysql_login(url):
    parts = urlsplit(url)
    login = {"user": parts.username, "password": parts.password or "", "database": parts.path[1:]}
    return {"host": parts.hostname, "port": parts.port, **login}


def direct(statement, *parameters, url=DIRECT_URL):
    if url.startswith("mysql"):
        with pymysql.connect(**mysql_login(url), autocommit=True, ssl_disabled=True) as connection:
            cursor = connection.cursor()
            cursor.execute(statement, parameters or None)
            return list(cursor.fetchall())
    with psycopg.connect(url, autocommit=True) as connection:
        return connection.execute(statement, parameters or None).fetchall()


def connect(url=PROXY_URL, **options):
    return accede.psycopg.install(psycopg.connect(url, options=REQUIRED, **options))


async def connect_asyncpg(url=PROXY_URL):
    return accede.asyncpg.install(await asyncpg.connect(url, server_settings=SETTINGS))


def insert(email):
    """An INSERT that needs no driver's notation for parameters."""
    return f"INSERT INTO customer (email) VALUES ('{email}')"


def hidden_insert(email):
    return f"WITH added AS ({insert(email)} RETURNING 1) SELECT * FROM added"


@functools.cache
def _proof_key():
    return base64.b64decode(post("/accede.v1.Calls/CheckProof", {}).json()["proof_key"])


def proof(xid):
    return hmac.digest(_proof_key(), xid.encode(), "sha256")[:16].hex()


def joining(xid):
    """The headers with which a caller joins a transaction."""
    return {"x-accede-xid": xid, "x-accede-proof": proof(xid)}


def joining_environ(xid):
    return {"HTTP_X_ACCEDE_XID": xid, "HTTP_X_ACCEDE_PROOF": proof(xid)}


@contextmanager
def called():
    """Plays a caller: gives the headers of a new transaction, which commits at the block's end."""
    coordinator = accede.Coordinator()
    xid = coordinator.begin("caller")
    yield joining(xid)
    coordinator.commit(xid)


def django_database(url, **options):
    if url.startswith("mysql"):
        given = {name.upper(): value for name, value in mysql_login(url).items()}
        engine = "django.db.backends.mysql"
        return {**given, "ENGINE": engine, "NAME": given["DATABASE"], "OPTIONS": options}
    given = {name.upper(): value for name, value in psycopg.conninfo.conninfo_to_dict(url).items()}
    engine = "django.db.backends.postgresql"
    return {**given, "ENGINE": engine, "NAME": given["DBNAME"], "OPTIONS": options}


def emails(prefix, url=DIRECT_URL):
    rows = direct("SELECT email FROM customer WHERE email LIKE %s", f"{prefix}%", url=url)
    return {email.removeprefix(prefix) for (email,) in rows}


def wait_for(condition):
    deadline = time.monotonic() + 60
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition did not come true in a minute"
        time.sleep(0.02)
    return result


def free_ports(count):
    """Linux could give a port of its own choice to another test's server before it is used."""

    def is_free(port):
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return True
        return False

    ports = random.sample(range(18000, 19000), 1000)
    return itertools.islice(filter(is_free, ports), count)


@contextmanager
def own_proxy(url, *flags):
    """Runs a further proxy for a database, and gives its port."""
    address, probes = (f"127.0.0.1:{port}" for port in free_ports(2))

    def is_ready():
        assert process.poll() is None, "the proxy has exited"
        with requests.Session() as session, suppress(requests.ConnectionError):
            session.trust_env = False
            return session.get(f"http://{probes}/readyz", timeout=60).ok

    command = [os.environ["ACCEDE_TEST_DAEMON"], "proxy", url, *flags]
    with subprocess.Popen([*command, "--listen", address, "--http-listen", probes]) as process:
        try:
            wait_for(is_ready)
            yield int(address.partition(":")[2])
        finally:
            process.terminate()


@contextmanager
def own_schema():
    """Gives libpq's options for a new schema in the database of HELD_URL."""
    schema = f"schema_{unique()}"
    with psycopg.connect(HELD_DIRECT_URL, autocommit=True) as connection:
        connection.execute(f"CREATE SCHEMA {schema} AUTHORIZATION app")
        try:
            yield f"-c search_path={schema},public"
        finally:
            connection.execute(f"DROP SCHEMA {schema} CASCADE")


def post(path, request):
    with requests.Session() as session:
        session.trust_env = False
        return session.post(COORDINATOR + path, json=request, timeout=60)


def ended(xid):
    """Waits until every branch is finished, and returns the status and the rollback's detail."""

    def final():
        outcome = post("/accede.v1.Transactions/GetOutcome", {"xid": str(int(xid, 16))}).json()
        assert outcome["status"] != "STATUS_STUCK"
        if outcome["status"] in ("STATUS_COMMITTED", "STATUS_ROLLED_BACK"):
            return outcome["status"][7:], (outcome.get("reason") or {}).get("detail")
        return None

    return wait_for(final)


@contextmanager
def rolled_back():
    """A transaction that is rolled back at the end of the block, and undone after it."""
    with suppress(AbortError), accede.transaction("test") as xid:
        yield xid
        raise AbortError
    assert ended(xid)[0] == "ROLLED_BACK"


def after_request(xid):
    """Returns the context of a request that has responded."""

    def app(environ, start_response):
        contexts.append(contextvars.copy_context())
        start_response("200 OK", [])
        return []

    contexts, environ = [], {"REQUEST_METHOD": "POST", **joining_environ(xid)}
    accede.wsgi.XidMiddleware(app)(environ, lambda *head: None)
    return contexts[0]


def await_late_work(xid):
    """Returns once a task waits for this transaction's decision."""
    wait_for(lambda: getattr(poller.poller._waiting.get(xid), "decision", None))


def run_late(work, commits):
    """Returns the result of late work, whose transaction is decided only once the work waits."""
    coordinator = accede.Coordinator()
    xid = coordinator.begin("caller")
    with ThreadPoolExecutor(1) as thread:
        result = thread.submit(after_request(xid).run, work)
        await_late_work(xid)
        coordinator.commit(xid) if commits else coordinator.roll_back(xid, "test")
        return result.result()


class Crowd:
    """Many transactions at once, of which half roll back, with plain work in between.

    Each job calls `write(email)` twice, so that others use the connections in the meantime. A write
    under a wrong XID is refused, lost to another's rollback, or survives its own.
    """

    JOBS = range(36)

    def __init__(self, direct_url=DIRECT_URL):
        self.prefix, self.xids, self._direct_url = unique(), [], direct_url

    def run(self, write):
        def job(n):
            with suppress(AbortError), self._transaction(n):
                for email in self._steps(n):
                    write(email)

        with ThreadPoolExecutor(12) as threads:
            list(threads.map(job, self.JOBS))
        self._compare()

    async def run_async(self, write):
        async def job(n):
            with suppress(AbortError):
                async with self._transaction(n):
                    for email in self._steps(n):
                        await write(email)

        await asyncio.gather(*map(job, self.JOBS))
        self._compare()

    def _transaction(self, n):
        if n % 3:
            return accede.transaction("crowd")
        # On PostgreSQL, `write` sends PLAIN_WRITE instead.
        return accede.job() if self._direct_url.startswith("mysql") else nullcontext()

    def _steps(self, n):
        self.xids.append(accede.current_xid())
        yield f"{self.prefix}{n}a"
        yield f"{self.prefix}{n}b"
        if n % 3 == 2:
            raise AbortError

    def _compare(self):
        statuses = sorted(ended(xid)[0] for xid in self.xids if xid)
        assert statuses == ["COMMITTED"] * 12 + ["ROLLED_BACK"] * 12
        kept = {f"{n}{s}" for n in self.JOBS if n % 3 != 2 for s in "ab"}
        assert emails(self.prefix, self._direct_url) == kept


@contextmanager
def http_server(respond):
    """`respond(path, headers, body)` gives (status, headers, JSON), or None to hang up."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def do_POST(self):
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            response = respond(self.path, self.headers, body and json.loads(body))
            if response is None:
                self.close_connection = True
                return
            status, headers, value = response
            content = json.dumps(value).encode()
            self.send_response(status)
            for name, text in {"content-length": len(content), **headers}.items():
                self.send_header(name, text)
            self.end_headers()
            self.wfile.write(content)

        def do_PUT(self):
            self.do_POST()

        def do_GET(self):
            self.do_POST()

        def log_message(self, *arguments):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@contextmanager
def relay(interfere):
    """A Coordinator behind a relay. `interfere(method, forward)` returns the relay's response."""

    def respond(path, headers, request):
        def forward():
            response = post(path, request)
            return response.status_code, {}, response.json()

        return interfere(path.rpartition("/")[2], forward)

    with http_server(respond) as address:
        yield accede.Coordinator(address)


@contextmanager
def asgi_server(app):
    config = uvicorn.Config(app, host="127.0.0.1", port=0, lifespan="off", log_level="warning")
    server = uvicorn.Server(config)
    thread = threading.Thread(target=server.run)
    thread.start()
    try:
        wait_for(lambda: server.started)
        yield f"http://127.0.0.1:{server.servers[0].sockets[0].getsockname()[1]}"
    finally:
        server.should_exit = True
        thread.join()


@contextmanager
def wsgi_server(app, port=0):
    server = make_server("127.0.0.1", port, app, threaded=True)
    threading.Thread(target=server.serve_forever, args=(0.02,)).start()
    try:
        yield f"http://127.0.0.1:{server.port}"
    finally:
        server.shutdown()
