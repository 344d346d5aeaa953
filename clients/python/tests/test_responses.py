"""A called service's success means that its work is in the transaction."""

import asyncio
import threading
from contextlib import suppress
from typing import Annotated

import django_project
import flask
import httpx
import pytest
from django.http import HttpResponse, StreamingHttpResponse
from fastapi import BackgroundTasks, Depends, FastAPI
from fastapi.responses import Response, StreamingResponse
from sqlmodel import Field, Session, SQLModel, create_engine
from support import (
    PROXY_URL,
    asgi_server,
    called,
    connect_asyncpg,
    emails,
    insert,
    unique,
    wsgi_server,
)

import accede.asgi
import accede.sqlalchemy
import accede.wsgi

MIB = 1 << 20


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
            with called() as headers:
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

    def post(path, deadline_ms=60_000, **query):
        with called() as headers:
            headers["x-accede-deadline-ms"] = str(deadline_ms)
            return client.post(url + path, params=query, headers=headers).status_code

    prefix = unique()
    with asgi_server(app) as url:
        assert post("/background", email=f"{prefix}1") == 200
        assert post("/background", email=f"{prefix}1") == 424
        assert post("/detached", email=f"{prefix}2", ending="COMMIT") == 200
        assert post("/detached", email=f"{prefix}3", ending="ROLLBACK") == 424
        assert post("/detached", 300, email=f"{prefix}4", ending="") == 424
    assert emails(prefix) == {"1", "2"}


async def in_async(chunks):
    while (chunk := await asyncio.to_thread(next, chunks, None)) is not None:
        yield chunk


@pytest.fixture(
    scope="module",
    params=["wsgi", "asgi", "django-wsgi", "django-asgi", "django-asgi-behind-sync-middleware"],
)
def serve(request):
    """`serve(body, headers)` returns a URL that streams the chunks of `body()`."""
    kind, current = request.param, {}

    def wsgi(environ, start_response):
        start_response("200 OK", list(current["headers"].items()))
        return current["body"]()

    async def asgi(*connection):
        await StreamingResponse(in_async(current["body"]()), headers=current["headers"])(
            *connection
        )

    def view():
        chunks = in_async(current["body"]()) if "asgi" in kind else current["body"]()
        return StreamingHttpResponse(chunks, headers=current["headers"])

    def serve(body, headers):
        current.update(body=body, headers=headers)
        return f"{url}/scripted/stream"

    django_project.SCRIPTS["stream"] = view
    middleware = ["accede.django.XidMiddleware"]
    if "sync-middleware" in kind:
        middleware.append(f"{__name__}.sync_middleware")
    servers = {
        "wsgi": lambda: wsgi_server(accede.wsgi.XidMiddleware(wsgi)),
        "asgi": lambda: asgi_server(accede.asgi.XidMiddleware(asgi)),
        "django-wsgi": lambda: wsgi_server(django_project.wsgi_app()),
    }
    default = lambda: asgi_server(django_project.asgi_app(MIDDLEWARE=middleware))  # noqa: E731
    with servers.get(kind, default)() as url:
        yield serve


def sync_middleware(get_response):
    return lambda request: get_response(request)


def fail():
    raise RuntimeError("secret")


def doom():
    accede.roll_back_only("asked")


@pytest.mark.parametrize(("trouble", "reason"), [(fail, "RuntimeError"), (doom, "asked")])
def test_trouble_in_a_short_stream_replaces_the_response(serve, client, trouble, reason):
    def body():
        yield b"first"
        trouble()

    with called() as headers:
        response = client.post(serve(body, {"x-own": "1"}), headers=headers)
    assert (response.status_code, "x-own" in response.headers) == (424, False)
    assert reason in response.text
    assert "secret" not in response.text


@pytest.mark.parametrize("trouble", [None, fail, doom])
@pytest.mark.parametrize(
    ("size", "own_headers"),
    [(1, {"content-type": "text/event-stream"}), (MIB + 1, {"content-length": str(MIB + 2)})],
    ids=["events", "long"],
)
def test_a_released_stream_is_cut_short_by_trouble(serve, client, size, own_headers, trouble):
    arrived = threading.Event()

    def body():
        yield bytes(size)
        assert arrived.wait(60)
        yield b"!"
        if trouble:
            trouble()

    with (
        called() as headers,
        client.stream("POST", serve(body, own_headers), headers=headers) as got,
    ):
        assert got.status_code == 200
        arrived.set()
        if trouble:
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
    django_project.SCRIPTS["doomed"] = lambda: doom() or HttpResponse(status=own)
    with server(app()) as url, called() as headers:
        assert client.post(f"{url}/scripted/doomed", headers=headers).status_code == sent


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
