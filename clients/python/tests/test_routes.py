"""A handler runs inside the transaction that decorates it or that its dependency begins."""

import functools

import flask
import pytest
from fastapi import APIRouter, Depends, FastAPI
from fastapi.testclient import TestClient
from support import AbortError, connect, emails, ended, insert, unique

import accede
import accede.asgi

ROUTERS = {
    "FastAPI": FastAPI,
    "APIRouter": APIRouter,
    "Flask": lambda: flask.Flask(__name__),
    "Blueprint": lambda: flask.Blueprint("shop", __name__),
}


def logged(function):
    return functools.wraps(function)(lambda: function())


def transactional(function):
    return accede.transaction(function.__name__)(function)


@pytest.mark.parametrize("kind", ROUTERS)
@pytest.mark.parametrize("decorator", [accede.transaction("order"), transactional])
def test_a_transaction_above_a_route_is_refused(kind, decorator):
    app = ROUTERS[kind]()
    with pytest.raises(TypeError, match="above the route of order"):

        @decorator
        @logged
        @app.post("/orders")
        @logged
        def order():
            pass


def test_a_transaction_above_a_route_with_type_parameters_is_refused():
    app = FastAPI()
    with pytest.raises(TypeError, match="above the route of order"):

        @accede.transaction("order")
        @app.post("/orders")
        def order[T]():
            pass


def test_a_transaction_above_a_websocket_is_refused():
    app = FastAPI()
    with pytest.raises(TypeError, match="above the route of chat"):

        @accede.transaction("chat")
        @app.websocket("/chat")
        async def chat():
            pass


@pytest.mark.parametrize("kind", ROUTERS)
def test_a_job_may_wrap_the_function_of_a_route(kind):
    app = ROUTERS[kind]()

    @app.post("/orders")
    def order():
        return accede.current_xid()

    @app.post("/refunds")
    @accede.transaction("refund")
    def refund():
        return accede.current_xid()

    assert accede.transaction("nightly")(order)()
    assert accede.transaction("nightly")(refund)()


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("is_async", [False, True])
def test_a_synchronous_dependency_encloses_the_handler(fails, is_async):
    prefix, xids = unique(), []

    def write(name):
        with connect(autocommit=True) as connection:
            connection.execute(insert(prefix + name))

    def in_transaction():
        with accede.transaction("order") as xid:
            xids.append(xid)
            yield
            write("dependency")

    def order():
        write("handler")
        if fails:
            raise AbortError

    async def order_async():
        order()

    app = FastAPI(dependencies=[Depends(in_transaction)])
    app.post("/")(order_async if is_async else order)
    app.add_middleware(accede.asgi.XidMiddleware)
    response = TestClient(app, raise_server_exceptions=False).post("/")
    result = response.status_code, ended(xids[0])[0], emails(prefix)
    kept = {"handler", "dependency"}
    assert result == ((500, "ROLLED_BACK", set()) if fails else (200, "COMMITTED", kept))


def test_a_dependency_whose_transaction_has_ended_leaves_the_handler_outside():
    def audit():
        with accede.transaction("audit"):
            pass
        yield

    app = FastAPI(dependencies=[Depends(audit)])
    app.post("/")(lambda: accede.current_xid())
    assert TestClient(app).post("/").json() is None
