"""A service's own tests, which test_testing.py runs with the plugin."""

import asyncio
import os
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import asyncpg
import pytest
from sqlalchemy import create_engine, make_url, text

import accede
import accede.asyncpg
import accede.sqlalchemy

actions = accede.Actions("https://service.invalid/accede", secret="whsec_" + "A" * 32)
TAKE = text("UPDATE stock SET units = units - 1")


@pytest.fixture(scope="session")
def engine(accede_env):
    url = make_url(accede_env.database_url)
    if url.drivername == "mysql":
        engine = create_engine(url.set(drivername="mysql+pymysql"))
    else:
        url = url.set(drivername="postgresql+psycopg")
        engine = create_engine(url, connect_args={"options": "-c accede.xid=required"})
    with accede.sqlalchemy.install(engine).begin() as db:
        db.execute(text("CREATE TABLE stock (product varchar(20) PRIMARY KEY, units int)"))
        db.execute(text("INSERT INTO stock VALUES ('tea', 10)"))
    yield engine
    engine.dispose()


def take(engine):
    with engine.begin() as db:
        db.execute(TAKE)


def test_environment_is_the_default_coordinator(accede_env):
    assert os.environ["ACCEDE_COORDINATOR"] == accede_env.coordinator
    assert "ACCEDE_CLIENT_TOKEN" not in os.environ


def test_rolled_back_passes_only_if_no_write_survives(accede_env, engine):
    with accede_env.rolled_back():
        take(engine)
    with pytest.raises(AssertionError, match=r"\.stock has survived"), accede_env.rolled_back():
        accede.local(take)(engine)
    with pytest.raises(ZeroDivisionError), accede_env.rolled_back():
        divmod(1, 0)


@pytest.mark.parametrize("n", [1, 2])
def test_each_test_has_its_own_keys(engine, n):
    function = accede.transaction("keyed", key="same", request="tea")(lambda: n)
    assert function() == n


def test_settle_waits_for_a_message(accede_env, engine):
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["content-length"]))
            topics.append(accede.Verifier(accede_env.secret).message(self.headers, body).topic)
            self.send_response(204)
            self.end_headers()

    topics = []
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        accede_env.subscribe("order.placed", f"http://127.0.0.1:{server.server_port}/")
        with accede.transaction("order"), engine.begin() as db:
            accede.sqlalchemy.publish(db, "order.placed", {})
        accede_env.settle()
    assert topics == ["order.placed"]


def test_asynchronous_handlers_run_on_the_tests_loop(accede_env, engine):
    async def main():
        connection = accede.asyncpg.install(await asyncpg.connect(accede_env.database_url))

        @actions.action("reserve")
        async def reserve(call):
            await connection.execute("UPDATE stock SET units = units - 1")

        @reserve.cancel
        async def release(call):
            await connection.execute("UPDATE stock SET units = units + 1")

        async with accede_env.rolled_back_async():
            await reserve()
        with pytest.raises(accede.UsageError, match="settle_async"):
            accede_env.settle()
        await accede_env.settle_async()
        await connection.close()

    asyncio.run(main())


def test_settle_says_what_is_stuck(accede_env):
    action = actions.action("stuck")(lambda call: None)

    @action.confirm
    def refuse(call):
        raise accede.RefusedError("the authorization has expired")

    action.cancel(refuse)
    accede.transaction("order")(action)()
    with pytest.raises(AssertionError, match="has expired"):
        accede_env.settle()
