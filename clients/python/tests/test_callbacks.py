import asyncio
import types

import django_project
import httpx
import pytest
from action_support import Recorder, actions, callback
from django.db import connections
from django.test import override_settings
from django.urls import path
from fastapi import FastAPI
from flask import Flask, request
from werkzeug.middleware.dispatcher import DispatcherMiddleware

import accede
import accede.asgi
import accede.wsgi

DJANGO_MIDDLEWARE = [
    "accede.django.XidMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    f"{__name__}.login_required",
]


def login_required(get_response):
    """Decides as Django's LoginRequiredMiddleware does, which would need the app for users."""

    def middleware(request):
        return get_response(request)

    def process_view(request, view, args, kwargs):
        assert not getattr(view, "login_required", True)

    middleware.process_view = process_view
    return middleware


def over_wsgi(app):
    client = httpx.Client(transport=httpx.WSGITransport(app), base_url="http://service")
    return lambda headers, body, method="POST", path="/accede/any.name": client.request(
        method, path, headers=headers, content=body
    )


def over_asgi(app):
    async def send(headers, body, method="POST", path="/accede/any.name"):
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as client:
            url = f"http://service{path}"
            return await client.request(method, url, headers=headers, content=body)

    return lambda *args, **kwargs: asyncio.run(send(*args, **kwargs))


@pytest.fixture(params=["flask", "flask-view", "fastapi", "django-wsgi", "django-asgi"])
def send(request, monkeypatch):
    """Sends a request to the actions, behind a framework and a strict middleware."""
    if request.param == "fastapi":
        app = FastAPI()
        app.mount("/accede", actions.asgi())
        app.add_middleware(accede.asgi.XidMiddleware, strict=True)
        yield over_asgi(app)
    elif request.param.startswith("flask"):
        yield over_wsgi(accede.wsgi.XidMiddleware(flask_app(request.param), strict=True))
    else:
        urls = types.ModuleType("urls")
        urls.urlpatterns = [path("accede/<name>", actions.django_view)]
        monkeypatch.setitem(connections.settings["second"], "ATOMIC_REQUESTS", True)
        settings = {"MIDDLEWARE": DJANGO_MIDDLEWARE, "ACCEDE_STRICT": True}
        with override_settings(ROOT_URLCONF=urls):
            if request.param == "django-wsgi":
                yield over_wsgi(django_project.wsgi_app(**settings))
            else:
                yield over_asgi(django_project.asgi_app(**settings))


def flask_app(kind):
    app = Flask(__name__)
    if kind == "flask":
        return DispatcherMiddleware(app, {"/accede": actions.wsgi()})
    app.before_request(lambda: request.get_data() and None)
    app.add_url_rule(
        "/accede/<name>", "accede", lambda name: actions.wsgi(), methods=["GET", "POST"]
    )
    return app


@pytest.mark.parametrize("is_async", [False, True], ids=["sync", "async"])
def test_each_direction_runs_its_handler(send, is_async):
    def run(call, value):
        assert is_async or not connections["second"].in_atomic_block
        return [value]

    tcc, step = Recorder(is_async=is_async), Recorder(run, is_async=is_async, confirms=False)
    for direction in ("confirm", "compensate"):
        assert send(*callback(tcc.action.name, direction)).status_code == 204
    assert [event[:2] for event in tcc.events] == [("confirm", 7), ("cancel", 7)]
    with accede.transaction("test") as xid:
        response = send(*callback(f"{step.action.name}#a#b", "run", xid=xid))
    assert (response.status_code, response.json()) == (200, [7])


def test_bad_requests_are_refused_with_a_reason_and_run_nothing(send):
    recorder = Recorder()
    headers, body = callback(name := recorder.action.name)
    for arguments, status, reason in [
        ((headers, body, "GET"), 405, "POST"),
        ((headers, b" " * (2**21 + 1)), 413, "too large"),
        ((headers, b" " * 2**22), 413, "too large"),
        ((headers, body + b" "), 401, "no signature"),
        (callback("nobody"), 404, name),
    ]:
        response = send(*arguments)
        assert (response.status_code, reason in response.text) == (status, True), response.text
    assert recorder.events == []


def test_strict_middleware_passes_a_callbacks_headers_only_to_an_actions_path(send):
    name = Recorder().action.name
    response = send(*callback(name), path="/orders")
    assert (response.status_code, "requires a transaction" in response.text) == (400, True)
    # A gateway may have changed the beginning of the path.
    assert send(*callback(name), path=f"/unmounted/{name}").status_code == 404


def test_memory_of_requests_is_bounded(monkeypatch):
    monkeypatch.setattr(accede._actions.callback, "_seen", type(accede._actions.callback._seen)())
    monkeypatch.setattr(accede._actions.callback, "_MAX_REMEMBERED", 2)
    name, send = Recorder().action.name, over_wsgi(actions.wsgi())
    first, second, third = (callback(name) for _ in range(3))
    statuses = [send(*it).status_code for it in (first, second, third, second, first)]
    assert statuses == [204, 204, 204, 401, 204]
