"""A server that gets no XID, but requests of callers that have lost theirs."""

import logging.handlers

import httpx
import psycopg
from writing import PROXY_URL, begin, in_thread, write

import accede.httpx
import accede.psycopg
import accede.wsgi

warnings = logging.handlers.BufferingHandler(10)
logging.getLogger("accede").addHandler(warnings)
echo = httpx.MockTransport(lambda it: httpx.Response(200, json=it.headers.get("x-accede-context")))
http = accede.httpx.install(httpx.Client(transport=echo))


def sent_context():
    return http.post("http://127.0.0.1/").text.strip('"')


def serve(work, method="POST", context="", **options):
    app = accede.wsgi.XidMiddleware(lambda *_: [work()], **options)
    return app({"REQUEST_METHOD": method, "HTTP_X_ACCEDE_CONTEXT": context}, None)[0]


assert write()
assert sent_context() != "none"
with accede.use_xid(None):
    assert write()
assert serve(write)
assert not serve(write, local_by_default=False)

assert not serve(write, context="none")
assert not serve(accede.job(write), context="none")
assert not serve(lambda: in_thread(write), context="none")
assert serve(sent_context, context="none") == "none"
assert serve(lambda: in_thread(sent_context), context="none") == "none"
assert not serve(write, "GET", context="none")

with accede.psycopg.install(psycopg.connect(PROXY_URL)) as connection:
    connection.execute("SELECT 'insert'")
assert write(options="-c accede.xid=local")
assert accede.job(write)()
assert not warnings.buffer
assert serve(lambda: in_thread(write), "GET", context="none")
assert write()
(warning,) = warnings.buffer
assert "accede.job" in warning.getMessage()

begin()
assert not write()
assert sent_context() == "none"
assert accede.job(sent_context)() != "none"
