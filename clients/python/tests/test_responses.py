"""A called service's success means that its work is in the transaction."""

import asyncio
import contextvars
import gzip
import threading
from contextlib import suppress
from typing import Annotated

import django_project
import flask
import httpx
import psycopg
import pytest
from django.http import HttpResponse, StreamingHttpResponse
from fastapi import BackgroundTasks, Depends, FastAPI
from fastapi.responses import Response, StreamingResponse
from sqlmodel import Field, Session, SQLModel, create_engine
from starlette.requests import ClientDisconnect
from support import (
    PROXY_URL,
    XID,
    AbortError,
    asgi_server,
    called,
    connect,
    connect_asyncpg,
    emails,
    insert,
    joining,
    joining_environ,
    unique,
    wait_for,
    wsgi_server,
)

import accede.asgi
import accede.sqlalchemy
import accede.wsgi
from accede._context.scope import current_scope

MIB = 1 << 20
MARK = "x-accede-rollback-only"


class Customer(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    email: str


@pytest.fixture(scope="module")
def client():
    with httpx.Client(trust_env=False, timeout=60) as client:
        yield client


@pytest.fixture(scope="module", params=["psycopg", "psycopg2"])
def engine(request):
    engine = create_engine(PROXY_URL.replace("postgres", f"postgresql+{request.param}", 1))
    yield accede.sqlalchemy.install(engine)
    engine.dispose()


def handle(session, email, action):
    if action == "read":
        session.get(Customer, 20)
        return
    session.add(Customer(email=email))
    if action == "flush":
        session.flush()
    if action == "add a duplicate":
        session.add(Customer(email=email))


def end(session, ending):
    if ending == "commit":
        session.commit()
    if ending == "swallow":
        with suppress(Exception):
            session.commit()
    session.close()


def fastapi_server(engine):
    def get_session(ending: str):
        with Session(engine) as session:
            yield session
            end(session, ending)

    app = FastAPI()
    app.middleware("http")(lambda request, call_next: call_next(request))
    app.add_middleware(accede.asgi.XidMiddleware)

    @app.post("/")
    def take(email: str, action: str, session: Annotated[Session, Depends(get_session)]):
        handle(session, email, action)
        return Response(bytes(2 * MIB))

    return asgi_server(app)


def flask_server(engine):
    app = flask.Flask(__name__)

    @app.post("/")
    def take():
        flask.g.session, flask.g.ending = Session(engine), flask.request.args["ending"]
        handle(flask.g.session, flask.request.args["email"], flask.request.args["action"])
        return bytes(2 * MIB)

    @app.teardown_appcontext
    def end_session(error):
        with flask.g.session:
            end(flask.g.session, flask.g.ending)

    return wsgi_server(accede.wsgi.XidMiddleware(app))


@pytest.mark.parametrize("server", [fastapi_server, flask_server])
def test_a_session_that_ends_after_the_response(server, engine, client):
    with server(engine) as url:
        for action, ending, status, is_saved in [
            ("add", "commit", 200, True),
            ("flush", "commit", 200, True),
            ("read", "close", 200, False),
            ("add", "close", 424, False),
            ("flush", "close", 424, False),
            ("add a duplicate", "commit", 424, False),
            ("add a duplicate", "swallow", 424, False),
        ]:
            query = {"email": unique(), "action": action, "ending": ending}
            with suppress(accede.RolledBackError), called() as headers:
                response = client.post(url, params=query, headers=headers)
            assert (response.status_code, bool(emails(query["email"]))) == (status, is_saved), query


def test_background_tasks_and_detached_commits_are_part_of_the_request(client):
    app, tasks = FastAPI(), set()
    app.add_middleware(accede.asgi.XidMiddleware)

    async def write(email):
        connection = await connect_asyncpg()
        try:
            await connection.execute(insert(email))
        finally:
            await connection.close()

    @app.post("/background")
    async def background(email: str, later: BackgroundTasks):
        later.add_task(write, email)

    @app.post("/detached")
    async def detached(email: str, ending: str):
        async def end_later():
            await connection.execute("SELECT pg_sleep(0.1)")
            if ending:
                await connection.execute(ending)
                await connection.close()

        connection = await connect_asyncpg()
        await connection.execute("BEGIN")
        await connection.execute(insert(email))
        tasks.add((asyncio.create_task(end_later()), connection))

    @app.post("/inner")
    async def inner():
        tasks.add(asyncio.create_task(accede.transaction("inner")(asyncio.Event().wait)()))
        await asyncio.sleep(0)

    def post(path, deadline_ms=60_000, **query):
        with suppress(accede.RolledBackError), called() as headers:
            headers["x-accede-deadline-ms"] = str(deadline_ms)
            response = client.post(url + path, params=query, headers=headers)
        return response.status_code

    prefix = unique()
    with asgi_server(app) as url:
        assert post("/background", email=f"{prefix}1") == 200
        assert post("/background", email=f"{prefix}1") == 424
        assert post("/detached", email=f"{prefix}2", ending="COMMIT") == 200
        assert post("/detached", email=f"{prefix}3", ending="ROLLBACK") == 424
        assert post("/detached", 300, email=f"{prefix}4", ending="") == 424
        assert post("/inner", 50) == 424
    assert emails(prefix) == {"1", "2"}


async def in_async(chunks):
    while (chunk := await asyncio.to_thread(next, chunks, None)) is not None:
        yield chunk


@pytest.fixture(
    scope="module",
    params=["wsgi", "asgi", "django-wsgi", "django-asgi", "django-asgi-behind-sync-middleware"],
)
def serve(request):
    """`serve(body, headers, status)` returns a URL that streams the chunks of `body()`."""
    kind, current = request.param, {}

    def wsgi(environ, start_response):
        start_response(f"{current['status']} Status", list(current["headers"].items()))
        return current["body"]()

    async def asgi(*connection):
        chunks = in_async(current["body"]())
        await StreamingResponse(chunks, current["status"], current["headers"])(*connection)

    def view():
        chunks = in_async(current["body"]()) if "asgi" in kind else current["body"]()
        return StreamingHttpResponse(chunks, status=current["status"], headers=current["headers"])

    def serve(body, headers, status=200):
        current.update(body=body, headers=headers, status=status)
        return f"{url}/scripted/stream"

    django_project.SCRIPTS["stream"] = view
    middleware = ["accede.django.XidMiddleware"]
    if "sync-middleware" in kind:
        middleware.append(f"{__name__}.sync_middleware")
    settings = {"MIDDLEWARE": middleware}
    servers = {
        "wsgi": lambda: wsgi_server(accede.wsgi.XidMiddleware(wsgi)),
        "asgi": lambda: asgi_server(accede.asgi.XidMiddleware(asgi)),
        "django-wsgi": lambda: wsgi_server(django_project.wsgi_app(**settings)),
    }
    default = lambda: asgi_server(django_project.asgi_app(**settings))  # noqa: E731
    with servers.get(kind, default)() as url:
        yield serve


def sync_middleware(get_response):
    return lambda request: get_response(request)


def fail():
    raise RuntimeError("secret")


def doom():
    accede.roll_back_only("asked")


@pytest.mark.parametrize(("fault", "text"), [(fail, "RuntimeError"), (doom, "first")])
def test_fault_in_a_short_stream_replaces_the_response(serve, client, fault, text):
    def body():
        yield b"first"
        fault()

    with called() as headers:
        response = client.post(serve(body, {"x-own": "1"}), headers=headers)
    assert (response.status_code, "x-own" in response.headers) == (424, False)
    assert text in response.text
    assert "secret" not in response.text


def test_a_424_keeps_the_body_of_a_rollback_only_handler(serve, client, caplog):
    def body():
        doom()
        compressed = gzip.compress(b'{"msg": "tea is sold out"}')
        yield from (compressed[:5], compressed[5:])

    own = {"content-type": "application/json", "content-encoding": "gzip", "set-cookie": "a=1"}
    with called() as headers:
        response = client.post(serve(body, own), headers=headers)
    assert (response.status_code, response.json()) == (424, {"msg": "tea is sold out"})
    assert (response.headers["content-type"], response.headers[MARK]) == ("application/json", "1")
    assert "set-cookie" not in response.headers
    assert any(headers["x-accede-xid"] in it and "asked" in it for it in caplog.messages)


@pytest.mark.parametrize(
    ("size", "fault", "reason"), [(0, None, "asked"), (MIB + 1, None, "asked"), (1, fail, "raised")]
)
def test_a_424_has_the_reason_unless_the_body_is_complete(serve, client, size, fault, reason):
    def body():
        doom()
        yield bytes(size)
        if fault:
            fault()

    with called() as headers:
        response = client.post(serve(body, {"content-type": "application/json"}), headers=headers)
    assert (response.status_code, reason in response.text) == (424, True)
    assert response.headers["content-type"].startswith("text/plain")


@pytest.mark.parametrize("fault", [None, fail, doom])
@pytest.mark.parametrize(
    ("size", "own_headers"),
    [(1, {"content-type": "text/event-stream"}), (MIB + 1, {"content-length": str(MIB + 2)})],
    ids=["events", "long"],
)
def test_a_released_stream_is_cut_short_by_a_fault(serve, client, size, own_headers, fault):
    arrived = threading.Event()

    def body():
        yield bytes(size)
        assert arrived.wait(60)
        yield b"!"
        if fault:
            fault()

    with (
        called() as headers,
        client.stream("POST", serve(body, own_headers), headers=headers) as got,
    ):
        assert got.status_code == 200
        arrived.set()
        if fault:
            with pytest.raises(httpx.TransportError):
                got.read()
        else:
            assert len(got.read()) == size + 1


def test_an_endless_stream_is_refused_at_its_release(serve, client):
    def body():
        doom()
        while True:
            yield bytes(65536)

    with called() as headers:
        assert client.post(serve(body, {}), headers=headers).status_code == 424


def test_a_request_without_an_xid_is_not_held(serve, client):
    arrived = threading.Event()

    def body():
        yield b"first"
        assert arrived.wait(60)

    with client.stream("POST", serve(body, {})) as response:
        arrived.set()
        assert response.read() == b"first"


@pytest.mark.parametrize(
    ("server", "app"),
    [(wsgi_server, django_project.wsgi_app), (asgi_server, django_project.asgi_app)],
)
@pytest.mark.parametrize(("own", "sent"), [(200, 424), (302, 424), (409, 409)])
def test_django_replaces_only_a_success(server, app, own, sent, client):
    django_project.SCRIPTS["doomed"] = lambda: doom() or HttpResponse("sold out", status=own)
    with server(app()) as url, called() as headers:
        response = client.post(f"{url}/scripted/doomed", headers=headers)
    assert (response.status_code, response.headers.get(MARK)) == (sent, "1")
    assert response.text == "sold out"


def test_wsgi_write_and_close_are_part_of_the_request(client):
    class Body(list):
        def close(self):
            if self == [b"/doomed"]:
                doom()

    def app(environ, start_response):
        write = start_response("200 OK", [])
        write(bytes(int(environ["QUERY_STRING"])))
        return Body([environ["PATH_INFO"].encode()])

    with wsgi_server(accede.wsgi.XidMiddleware(app)) as url, called() as headers:
        for size in (1, 2 * MIB):
            assert client.post(f"{url}/ok?{size}", headers=headers).content == bytes(size) + b"/ok"
        assert client.post(f"{url}/doomed?1", headers=headers).status_code == 424


@pytest.mark.parametrize(("own", "sent"), [(200, 424), (404, 404)])
def test_an_abandoned_write_is_marked_and_logged_without_a_long_wait(
    serve, client, own, sent, caplog
):
    def body():
        connection.execute(insert(unique()))
        yield b""

    with connect() as connection, pytest.raises(accede.RolledBackError), called() as headers:
        response = client.post(serve(body, {}, own), headers=headers, timeout=20)
        connection.rollback()
    assert (response.status_code, response.headers.get(MARK)) == (sent, "1")
    assert any(headers["x-accede-xid"] in it and "still open" in it for it in caplog.messages)


@pytest.mark.parametrize(("fault", "mark"), [(doom, "1"), (int, None)])
def test_an_error_response_is_kept_and_marked(serve, client, fault, mark):
    def body():
        fault()
        yield b"own"

    with called() as headers:
        response = client.post(serve(body, {}, 404), headers=headers)
    assert (response.status_code, response.text, response.headers.get(MARK)) == (404, "own", mark)


def test_an_uncaught_error_does_not_hide_rollback_only(client):
    def wsgi(*request):
        doom()
        fail()

    async def asgi(*request):
        wsgi()

    for server in (
        wsgi_server(accede.wsgi.XidMiddleware(wsgi)),
        asgi_server(accede.asgi.XidMiddleware(asgi)),
    ):
        with server as url, called() as headers:
            response = client.post(url, headers=headers | {"connection": "close"})
        assert (response.status_code, response.headers.get(MARK)) == (500, "1")


@pytest.mark.parametrize(
    ("status", "kind", "fault"),
    [
        (503, "text/plain", int),
        (429, "text/plain", int),
        (404, "text/plain", fail),
        (200, "text/event-stream", fail),
    ],
)
def test_a_failure_after_a_write_rolls_back_first(serve, client, status, kind, fault):
    def body():
        accede.after_commit(int)
        yield b"first"
        fault()

    xid, url = accede.Coordinator().begin("caller"), serve(body, {"content-type": kind}, status)
    with suppress(httpx.TransportError):
        client.post(url, headers={**joining(xid), "connection": "close"})
    assert accede.outcome(xid) is accede.Outcome.ROLLED_BACK


def test_a_caller_may_leave_a_stream_that_has_written():
    async def app(*connection):
        accede.after_commit(int)
        await StreamingResponse(["first"], media_type="text/event-stream")(*connection)

    async def send(message):
        if "body" in message:
            raise BrokenPipeError

    with called() as headers:
        request = {"type": "http", "method": "POST", "asgi": {"spec_version": "2.4"}}
        request["headers"] = httpx.Headers(headers).raw
        with pytest.raises(ClientDisconnect):
            asyncio.run(accede.asgi.XidMiddleware(app)(request, None, send))


def test_a_forwarded_mark_of_a_write_is_replaced(serve, client):
    url = serve(lambda: iter([b"own"]), {"X-Accede-Written": "1"}, 503)
    response = client.post(url, headers=joining(XID))
    assert (response.status_code, response.headers["x-accede-written"]) == (503, "0")


def xid_of_transaction():
    with accede.transaction("test") as xid:
        return xid


def test_a_released_stream_is_joined_until_its_request_is_over(serve, client):
    leaked = []

    def body():
        yield b" "
        leaked.append(contextvars.copy_context())
        yield xid_of_transaction().encode()

    with called() as headers:
        response = client.post(serve(body, {"content-type": "text/event-stream"}), headers=headers)
    assert response.text.strip() == headers["x-accede-xid"]
    wait_for(lambda: leaked[0].run(xid_of_transaction) != headers["x-accede-xid"])


@pytest.mark.parametrize("status", [200, 409, 503, None], ids=str)
def test_a_request_that_is_safe_to_repeat_may_fail_after_a_write(status):
    def app(environ, start_response):
        accede.safe_to_repeat()
        may_write()
        if status is None:
            raise AbortError
        start_response(f"{status} Status", [])
        return []

    heads = []
    with called() as headers, suppress(AbortError):
        environ = {"REQUEST_METHOD": "POST", **joining_environ(headers["x-accede-xid"])}
        accede.wsgi.XidMiddleware(app)(environ, lambda _, fields: heads.append(dict(fields)))
    expected = {200: ["1"], None: []}.get(status, ["0"])
    assert [head["x-accede-written"] for head in heads] == expected


def may_write():
    with connect(autocommit=True) as connection, suppress(psycopg.NotSupportedError):
        return bool(connection.execute(insert(unique())))
    return False


def test_local_by_default_outlasts_the_request_and_spares_a_lost_context(serve, client):
    leaked = []

    def body():
        leaked.append(contextvars.copy_context())
        yield str(may_write()).encode()

    assert client.post(serve(body, {})).text == "True"
    wait_for(lambda: leaked[0].run(current_scope).is_over)
    assert leaked[0].run(may_write)
    assert client.post(serve(body, {}), headers={"x-accede-context": "none"}).text == "False"


@pytest.mark.parametrize("has_inner_middleware", [False, True])
def test_a_transaction_in_a_dependency_decides_before_the_response(client, has_inner_middleware):
    app, xids, tasks = FastAPI(), [], []
    if has_inner_middleware:
        app.middleware("http")(lambda request, call_next: call_next(request))
    app.add_middleware(accede.asgi.XidMiddleware)

    async def in_transaction(commits: bool):
        async with accede.transaction("test") as xid:
            xids.append(xid)
            yield
            if not commits:
                doom()

    @app.post("/plain", dependencies=[Depends(in_transaction)])
    async def plain():
        pass

    @app.post("/events", dependencies=[Depends(in_transaction)])
    async def events():
        return StreamingResponse(iter(["a", "b"]), media_type="text/event-stream")

    @app.post("/detached")
    async def detached():
        @accede.transaction("test")
        async def job():
            begun.set()
            await asyncio.Event().wait()

        begun = asyncio.Event()
        tasks.append(asyncio.create_task(job()))
        await begun.wait()

    def post(path):
        return client.post(url + path, headers={"connection": "close"})

    with asgi_server(app) as url:
        assert post("/plain?commits=0").status_code == 500
        assert post("/plain?commits=1").status_code == 200
        assert accede.outcome(xids[-1]) is accede.Outcome.COMMITTED
        assert post("/events?commits=1").text == "ab"
        with pytest.raises(httpx.TransportError):
            post("/events?commits=0")
        assert post("/detached").status_code == 200
