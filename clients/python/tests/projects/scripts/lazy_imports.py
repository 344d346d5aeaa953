"""Runs with `-X lazy_imports=all`, under which an import whose name is never used does nothing."""

import multiprocessing
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress

import flask

import accede

app = flask.Flask(__name__)
with suppress(TypeError):

    @accede.transaction("order")
    @app.post("/orders")
    def order():
        pass

    raise AssertionError("a transaction above a route was accepted")

with (
    accede.transaction("test"),
    ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool,
):
    assert pool.submit(accede.current_xid).result() is None
