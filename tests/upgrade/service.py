"""service.py PORT [MARK]: a service that runs with the released package and with today's.

MARK names the package's function that marks the background worker. Each request names the proxies
and the replica to use, so that the test can move traffic as a load balancer does.
"""

import json
import queue
import sys
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from contextlib import nullcontext
from socketserver import ThreadingMixIn
from wsgiref.simple_server import WSGIServer, make_server
from wsgiref.types import StartResponse, WSGIEnvironment

import psycopg
import requests

import accede
import accede.psycopg
import accede.requests
import accede.wsgi

Request = dict[str, str]

mark = getattr(accede, sys.argv[2]) if sys.argv[2:] else nullcontext
jobs: queue.Queue[tuple[Request, Future[None]]] = queue.Queue()


class DeclinedError(Exception):
    pass


def write(request: Request) -> None:
    with accede.psycopg.install(psycopg.connect(request["database"])) as database:
        database.execute("INSERT INTO entry VALUES (%s)", [request["id"]])
        database.execute("UPDATE counter SET n = n + 1 WHERE name = %s", [request["counter"]])


def write_and_call(request: Request) -> None:
    write(request)
    with accede.requests.install(requests.Session()) as http:
        http.trust_env = False
        body = request | {"database": request["other_database"]}
        http.post(f"{request['callee']}/write", json=body, timeout=60).raise_for_status()


def order(request: Request) -> None:
    with accede.transaction("order", timeout=60):
        write_and_call(request)


def decline(request: Request) -> None:
    with accede.transaction("declined order", timeout=60):
        write_and_call(request)
        raise DeclinedError


def run_job(request: Request) -> None:
    done: Future[None] = Future()
    jobs.put((request, done))
    done.result()


def work() -> None:
    while True:
        request, done = jobs.get()
        try:
            with mark():
                write_and_call(request)
        except Exception as error:
            done.set_exception(error)
        else:
            done.set_result(None)


ROUTES: dict[str, Callable[[Request], None]] = {
    "/write": write,
    "/ordinary": write_and_call,
    "/job": run_job,
    "/order": order,
    "/decline": decline,
}


def application(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
    status, body = "200 OK", ""
    if environ["REQUEST_METHOD"] == "POST":
        request = json.loads(environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"])))
        try:
            ROUTES[environ["PATH_INFO"]](request)
        except Exception as error:
            status, body = "500 Internal Server Error", f"{type(error).__name__}: {error}"
            print(request["id"], body, file=sys.stderr, flush=True)
    start_response(status, [("content-type", "text/plain")])
    return [body.encode()]


class Server(ThreadingMixIn, WSGIServer):
    request_queue_size = 32


if __name__ == "__main__":
    threading.Thread(target=work, daemon=True).start()
    hooked = accede.wsgi.XidMiddleware(application)
    make_server("127.0.0.1", int(sys.argv[1]), hooked, Server).serve_forever()
