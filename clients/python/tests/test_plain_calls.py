"""Clients that are not hooked, and the services that they call."""

import asyncio
import urllib.request
from contextlib import suppress
from typing import Annotated

import aiohttp
import flask
import httpx
import httpx2
import psycopg
import pytest
import requests
from django.http import HttpResponse
from django_project import SCRIPTS, Customer, asgi_app
from engines import Customer as Row
from engines import make_engine
from fastapi import Depends, FastAPI
from sqlalchemy.orm import Session
from support import asgi_server, connect, emails, http_server, insert, unique, wsgi_server

import accede.asgi
import accede.wsgi

LOST, MARK = {"x-accede-context": "none"}, "x-accede-rollback-only"


def with_requests(url, headers=None):
    with requests.Session() as session:
        session.trust_env = False
        return session.post(url, headers=headers)


def with_urllib(url):
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, b"").close()


async def with_async_httpx2(url):
    async with httpx2.AsyncClient(trust_env=False) as client:
        await client.post(url)


async def with_aiohttp(url):
    async with aiohttp.ClientSession() as session, session.post(url):
        pass


CLIENTS = {
    "requests": with_requests,
    "urllib": with_urllib,
    "httpx": lambda url: httpx.post(url, trust_env=False),
    "httpx2": lambda url: asyncio.run(with_async_httpx2(url)),
    "aiohttp": lambda url: asyncio.run(with_aiohttp(url)),
}


@pytest.mark.parametrize("client", CLIENTS)
def test_a_plain_client_says_that_it_has_lost_the_xid_and_heeds_the_mark(client):
    send, seen = CLIENTS[client], []

    def respond(path, headers, body):
        seen.append({name: value for name, value in headers.items() if "accede" in name})
        return 200, {MARK: "1"} if "marked" in path else {}, ""

    with http_server(respond) as url:
        with accede.transaction("test"):
            send(url)
            accede.local(send)(f"{url}/marked")
        refused = pytest.raises(accede.RolledBackError, match=f"POST {url}/marked had no XID")
        with refused, accede.transaction("test"):
            send(f"{url}/marked?token=secret")
    assert seen == [LOST, {}, LOST]


def test_a_write_in_the_teardown_of_flask_marks_the_response():
    app, email = flask.Flask(__name__), unique()
    app.post("/")(lambda: "done")
    app.wsgi_app = accede.wsgi.XidMiddleware(app.wsgi_app)

    @app.teardown_request
    def commit(error):
        with suppress(psycopg.Error), connect() as connection:
            connection.execute(insert(email))

    with wsgi_server(app) as url:
        response = with_requests(url, LOST)
    assert (response.text, response.headers[MARK], emails(email)) == ("done", "1", set())


@pytest.mark.parametrize("path", ["after-response", "uncaught"])
def test_a_write_that_fails_a_request_of_fastapi_marks_the_response(path):
    app, engine = FastAPI(), make_engine("psycopg")
    app.add_middleware(accede.asgi.XidMiddleware)

    def get_session():
        with Session(engine) as session, session.begin():
            yield session

    @app.post("/{path}")
    def save(path: str, session: Annotated[Session, Depends(get_session)]):
        session.add(Row(email=unique()))
        if path == "uncaught":
            session.commit()

    with asgi_server(app) as url:
        assert with_requests(f"{url}/{path}", LOST).headers[MARK] == "1"
    engine.dispose()


def test_a_refused_write_marks_the_response_of_django_under_asgi():
    SCRIPTS["lost"] = lambda: HttpResponse(Customer.objects.create(email=unique()))
    with asgi_server(asgi_app()) as url:
        response = with_requests(f"{url}/scripted/lost", LOST)
    assert (response.status_code, response.headers[MARK]) == (500, "1")
