"""Failures that a function, an exception handler or a redirect makes look like a success."""

import asyncio
from typing import Annotated

import aiohttp
import django_project
import flask
import httpx2
import pytest
import requests
from django.test import Client, RequestFactory
from fastapi import Depends, FastAPI, Response
from fastapi.responses import JSONResponse
from fastapi.testclient import TestClient
from flask.views import MethodView
from support import AbortError, connect, emails, ended, http_server, insert, joining, unique

import accede.aiohttp
import accede.asgi
import accede.httpx
import accede.requests
import accede.wsgi


def write(email):
    with connect() as connection:
        connection.execute(insert(email))


def declines():
    return pytest.raises(accede.RolledBackError, match="error status 402")


@pytest.mark.parametrize("path", ["/tuple", "/response", "/class"])
def test_an_error_response_of_flask_rolls_back(path):
    app, email = flask.Flask(__name__), unique()
    app.testing = True

    @app.post("/tuple")
    @accede.transaction("test")
    def with_tuple():
        write(email)
        return {}, "402 PAYMENT REQUIRED"

    @app.post("/response")
    def with_response():
        return accede.transaction("test")(lambda: write(email) or flask.Response(status=402))()

    class View(MethodView):
        @accede.transaction("test")
        def post(self):
            write(email)
            return {}, 402

    app.add_url_rule("/class", view_func=View.as_view("class"))
    with declines():
        app.test_client().post(path)
    assert emails(email) == set()


@pytest.mark.parametrize("result", [("order", 420), httpx2.Response(404)])
def test_a_result_that_only_looks_like_an_error_response_commits(result):
    app, email = flask.Flask(__name__), unique()
    place = accede.transaction("test")(lambda: write(email) or result)
    app.post("/")(lambda: place() and "done")
    assert (app.test_client().post("/").text, emails(email)) == ("done", {""})


def test_an_error_status_of_fastapi_counts_only_if_it_is_set_in_the_transaction():
    app, prefix = FastAPI(), unique()
    app.add_middleware(accede.asgi.XidMiddleware)

    async def in_transaction():
        async with accede.transaction("test"):
            yield

    @app.post("/dependency", dependencies=[Depends(in_transaction)])
    def in_dependency():
        write(f"{prefix}dependency")
        return JSONResponse({}, 402)

    @app.post("/{when}")
    def with_parameter(when: str, response: Response):
        response.status_code = 402 if when == "before" else 200
        with accede.transaction("test"):
            write(prefix + when)
            response.status_code = 402

    for path in ("/dependency", "/inside"):
        with declines():
            TestClient(app).post(path)
    assert (TestClient(app).post("/before").status_code, emails(prefix)) == (402, {"before"})


def test_a_dependency_whose_transaction_ends_before_the_handler_is_refused():
    @accede.transaction("order")
    def in_transaction():
        pass

    with pytest.raises(TypeError, match="before the handler runs"):
        Annotated[None, Depends(in_transaction)]


def with_flask(view, forgive, headers):
    app = flask.Flask(__name__)
    app.wsgi_app = accede.wsgi.XidMiddleware(app.wsgi_app)
    app.post("/")(view)
    app.register_error_handler(AbortError, lambda error: forgive() or "sorry")
    return app.test_client().post("/", headers=headers)


def with_fastapi_middleware(view, forgive, headers):
    app = FastAPI()
    app.post("/")(view)

    @app.middleware("http")
    async def catch_all(request, call_next):
        try:
            return await call_next(request)
        except AbortError:
            return JSONResponse(forgive())

    app.add_middleware(accede.asgi.XidMiddleware)
    return TestClient(app).post("/", headers=headers)


def with_rest_framework(view, forgive, headers):
    from rest_framework import renderers, response, views

    class View(views.APIView):
        authentication_classes = permission_classes = ()
        renderer_classes = (renderers.JSONRenderer,)

        def perform_authentication(self, request):
            pass

        def get_exception_handler(self):
            return lambda error, context: response.Response(forgive())

        def post(self, request):
            view()

    django_project.SCRIPTS["forgiven"] = lambda: View.as_view()(RequestFactory().post("/"))
    return Client().post("/scripted/forgiven", headers=headers)


def with_ninja(view, forgive, headers):
    from ninja import NinjaAPI

    api = NinjaAPI(urls_namespace=unique())
    api.post("/")(lambda request: view())
    api.add_exception_handler(
        AbortError, lambda request, error: api.create_response(request, forgive(), status=200)
    )
    serve = next(url.callback for url in api.urls[0] if url.name == "<lambda>")
    django_project.SCRIPTS["forgiven"] = lambda: serve(RequestFactory().post("/"))
    return Client().post("/scripted/forgiven", headers=headers)


@pytest.mark.parametrize(
    "serve", [with_flask, with_fastapi_middleware, with_rest_framework, with_ninja]
)
@pytest.mark.parametrize("writer", ["view", "repeatable view", "exception handler"])
def test_a_handled_exception_counts_only_after_a_write(serve, writer):
    def view():
        if writer == "repeatable view":
            accede.safe_to_repeat()
        if writer.endswith("view"):
            write(unique())
        raise AbortError

    def forgive():
        if writer == "exception handler":
            write(unique())

    coordinator = accede.Coordinator()
    xid = coordinator.begin("caller")
    response = serve(view, forgive, joining(xid))
    expected = (424, "rolled back") if writer == "view" else (200, "active")
    assert (response.status_code, accede.outcome(xid)) == expected
    coordinator.roll_back(xid, "test")
    ended(xid)


def with_requests(method, url):
    with accede.requests.install(requests.Session()) as session:
        session.trust_env = False
        session.request(method, url)


def with_httpx2(method, url):
    client = accede.httpx.install(httpx2.Client(trust_env=False, follow_redirects=True))
    with client, client.stream(method, url) as response:
        response.read()
    assert response.elapsed


def with_aiohttp(method, url):
    async def send():
        async with accede.aiohttp.install(aiohttp.ClientSession()) as session:
            await (await session.request(method, url)).read()

    asyncio.run(send())


@pytest.mark.parametrize("send", [with_requests, with_httpx2, with_aiohttp])
def test_a_redirect_counts_as_a_success_only_if_the_service_has_written(send):
    call_ids = []

    def respond(path, headers, body):
        call_ids.append(headers["x-accede-call"])
        own = {"x-accede-joined": headers["x-accede-xid"], "x-accede-call": call_ids[-1]}
        if path == "/":
            return 200, own, ""
        return 302, {"location": "/", **(own if path == "/service" else {})}, ""

    with http_server(respond) as url:
        with accede.transaction("test"):
            send("GET", f"{url}/gateway")
            send("POST", f"{url}/service")
        with pytest.raises(accede.RolledBackError, match="redirected"), accede.transaction("test"):
            send("POST", f"{url}/gateway")
    # Each request of the GET has its own id, and the POST keeps its id.
    assert len(set(call_ids[:4])) == 3
