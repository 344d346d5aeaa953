"""Serves the process's actions on a loopback port, since an in-process test client has none."""

import threading
from collections.abc import Callable, Coroutine
from socketserver import ThreadingMixIn
from typing import Any
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer

from .._actions.callback_servers import WsgiApp
from .._actions.handlers import on_new_loop
from .._actions.registry import Actions, Endpoint
from .._actions.verifier import Verifier
from .._context.waiting import run_on, running_loop


class _Server(ThreadingMixIn, WSGIServer):
    daemon_threads = True
    request_queue_size = 128


class _Quiet(WSGIRequestHandler):
    def log_message(self, format: str, *args: Any) -> None:
        pass


class ActionServer:
    """Each `Actions` gets the path /NUMBER at its first use."""

    def __init__(self, secret: str) -> None:
        self._verifier = Verifier(secret)
        self._served: list[Actions] = []
        self._adding = threading.Lock()
        self._server = _Server(("127.0.0.1", 0), _Quiet)
        self._server.set_app(self._respond)
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()

    def endpoint(self, actions: Actions) -> Endpoint:
        with self._adding:
            if actions not in self._served:
                self._served.append(actions)
        url = f"http://127.0.0.1:{self._server.server_port}/{self._served.index(actions)}"
        return Endpoint(url, self._verifier)

    def needs_this_thread(self) -> bool:
        """Whether waiting here would block the event loop that handlers run on."""
        loop = running_loop()
        return loop is not None and any(actions._loop is loop for actions in self._served)

    def stop(self) -> None:
        self._server.shutdown()
        self._server.server_close()

    def _respond(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> list[bytes]:
        number = environ["PATH_INFO"][1:].partition("/")[0]
        if not number.isdecimal() or int(number) >= len(self._served):
            start_response("404 Not Found", [])
            return []
        actions = self._served[int(number)]

        def awaiter(work: Coroutine[Any, Any, Any]) -> Any:
            loop = actions._loop
            return run_on(loop, work) if loop and loop.is_running() else on_new_loop(work)

        return WsgiApp(actions, awaiter)(environ, start_response)
