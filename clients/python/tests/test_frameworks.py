"""What the web frameworks run outside the middleware, in a process that has had an XID."""

import asyncio
import logging
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, suppress

import flask
import httpx
import psycopg
import pytest
from asgiref.sync import async_to_sync
from django.core import signals
from django.core.management import BaseCommand, call_command
from django.http import HttpResponse, StreamingHttpResponse
from django.test import AsyncClient, Client, override_settings
from django_project import SCRIPTS, asgi_app, wsgi_app
from fastapi import FastAPI, WebSocket
from fastapi.responses import PlainTextResponse
from fastapi.testclient import TestClient
from starlette.background import BackgroundTask
from support import (
    PROXY_URL,
    asgi_server,
    emails,
    insert,
    joining,
    rolled_back,
    unique,
    wait_for,
    wsgi_server,
)

import accede.asgi
import accede.psycopg
import accede.wsgi


class Writes:
    def __init__(self):
        self._prefix, self.tried = unique(), set()

    def __call__(self, name):
        try:
            with (
                suppress(psycopg.NotSupportedError),
                accede.psycopg.install(psycopg.connect(PROXY_URL)) as connection,
            ):
                connection.execute(insert(self._prefix + name))
        finally:
            self.tried.add(name)

    def around_a_transaction(self):
        with rolled_back(), ThreadPoolExecutor(1) as thread:
            self("joined")
            thread.submit(self, "thread").result()
        self("after")

    @property
    def kept(self):
        return emails(self._prefix)


@pytest.fixture
def write():
    return Writes()


def outer_middleware(get_response):
    def respond(request):
        SCRIPTS["outer"]()
        return get_response(request)

    return respond


@pytest.fixture
def django_hooks(write, monkeypatch):
    """Everything that Django runs around a view writes its name."""

    class Log(logging.Handler):
        def emit(self, record):
            write("log")

    def receiver(signal, **_):
        write(names[signal])

    names = {
        signals.request_started: "started",
        signals.request_finished: "finished",
        signals.got_request_exception: "exception",
    }
    monkeypatch.setitem(SCRIPTS, "outer", lambda: write("outer"))
    monkeypatch.setattr(logging.getLogger("django.request"), "handlers", [Log()])
    for signal in names:
        signal.connect(receiver)
    with override_settings(
        MIDDLEWARE=[f"{__name__}.outer_middleware", "accede.django.XidMiddleware"]
    ):
        yield
    for signal in names:
        signal.disconnect(receiver)


def served(server, app):
    @contextmanager
    def client():
        with server(app()) as url, httpx.Client(base_url=url, trust_env=False, timeout=60) as http:
            yield http.post

    return client


@contextmanager
def djangos_client():
    def post(path, headers):
        response = Client(raise_request_exception=False).post(path, headers=headers)
        response.getvalue()

    yield post


@contextmanager
def djangos_async_client():
    async def post(path, headers):
        response = await AsyncClient(raise_request_exception=False).post(path, headers=headers)
        response.getvalue()

    yield async_to_sync(post)


DJANGO_CLIENTS = {
    "wsgi": served(wsgi_server, wsgi_app),
    "asgi": served(asgi_server, asgi_app),
    "test client": djangos_client,
    "async test client": djangos_async_client,
}


@pytest.mark.filterwarnings("ignore:StreamingHttpResponse must consume")
@pytest.mark.parametrize("client", DJANGO_CLIENTS)
@pytest.mark.parametrize("has_xid", [False, True])
@pytest.mark.parametrize("view", ["plain", "stream", "fail"])
def test_django_around_a_request(client, has_xid, view, write, django_hooks, monkeypatch):
    class Closing(HttpResponse):
        def close(self):
            write("close")
            super().close()

    views = {
        "plain": lambda: Closing(status=404),
        "stream": lambda: StreamingHttpResponse(iter([b"body"])),
        "fail": lambda: 1 / 0,
    }
    monkeypatch.setitem(SCRIPTS, "view", views[view])
    xid = accede.Coordinator().begin("caller") if has_xid else None
    with DJANGO_CLIENTS[client]() as post:
        post("/scripted/view", headers=joining(xid) if xid else {})
        wait_for(lambda: "finished" in write.tried)
    own = {"plain": {"close", "log"}, "stream": set(), "fail": {"exception", "log"}}[view]
    assert write.tried == {"started", "outer", "finished", *own}
    if xid:
        accede.Coordinator().roll_back(xid, "test", undo_wait=60)
        assert write.kept == {"started", "finished", *(["log"] if view == "plain" else [])}
    else:
        assert write.kept == write.tried


def test_a_management_command(write):
    class Command(BaseCommand):
        def handle(self, **options):
            write.around_a_transaction()

    Command().run_from_argv(["manage.py", "command", "--skip-checks"])
    assert write.kept == {"after"}


def test_a_management_command_that_has_lost_its_xid(write):
    class Command(BaseCommand):
        def handle(self, **options):
            write("lost")

    with rolled_back(), ThreadPoolExecutor(1) as thread:
        thread.submit(call_command, Command()).result()
    assert (write.tried, write.kept) == ({"lost"}, set())


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("has_xid", [False, True])
def test_fastapis_handler_for_all_exceptions(is_async, has_xid, write):
    def handle(request, error):
        write("handler")
        return PlainTextResponse("sorry", 500, background=BackgroundTask(write, "background"))

    async def handle_async(request, error):
        return handle(request, error)

    app = FastAPI(exception_handlers={Exception: handle_async if is_async else handle})
    app.add_middleware(accede.asgi.XidMiddleware)
    app.post("/")(lambda: 1 / 0)
    with rolled_back() as xid, ThreadPoolExecutor(1) as thread:
        post = TestClient(app, raise_server_exceptions=False).post
        headers = joining(xid) if has_xid else {}
        assert thread.submit(post, "/", headers=headers).result().text == "sorry"
    assert write.kept == {"handler", "background"}


def test_fastapis_lifespan_and_websockets_but_not_the_tasks_of_its_startup(write):
    async def consume(name, event=None):
        await (event or serving).wait()
        write(name)

    @asynccontextmanager
    async def lifespan(app):
        write("startup")
        tasks.append(asyncio.gather(consume("task"), accede.job(consume)("job")))
        stopping = asyncio.Event()
        late = asyncio.create_task(consume("task at the shutdown", stopping))
        yield
        write("shutdown")
        stopping.set()
        await late

    app, serving, tasks = FastAPI(lifespan=lifespan), asyncio.Event(), []
    app.add_middleware(accede.asgi.XidMiddleware)

    @app.websocket("/{name}")
    async def talk(socket: WebSocket, name: str):
        serving.set()
        await tasks[0]
        write(name)
        await socket.accept()
        await socket.close()

    with TestClient(app) as client:
        for name, headers in {"socket": {}, "lost": {"x-accede-context": "none"}}.items():
            with client.websocket_connect(f"/{name}", headers=headers):
                pass
    assert write.tried - write.kept == {"task", "lost", "task at the shutdown"}
    assert write.kept == {"startup", "job", "socket", "shutdown"}


def test_flasks_error_handlers_teardown_and_commands(write):
    app = flask.Flask(__name__)
    app.wsgi_app = accede.wsgi.XidMiddleware(app.wsgi_app)
    app.post("/")(lambda: 1 / 0)
    app.teardown_request(lambda error: write("request"))
    app.teardown_appcontext(lambda error: write(f"context {len(write.tried)}"))
    app.cli.command("seed")(lambda: write.around_a_transaction())

    @app.errorhandler(Exception)
    def handle(error):
        write("handler")
        response = flask.Response("sorry", 500)
        response.call_on_close(lambda: write("close"))
        return response

    assert app.test_client().post("/", buffered=True).text == "sorry"
    assert app.test_cli_runner().invoke(args="seed").exit_code == 0
    assert write.tried - write.kept == {"joined", "thread"}
    assert {"handler", "request", "close", "after"} < write.kept
    assert len([name for name in write.kept if name.startswith("context")]) == 2
