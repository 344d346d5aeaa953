"""Actions that record their handlers' runs, and requests as the coordinator signs them."""

import json
from datetime import UTC, datetime
from itertools import count
from urllib.parse import urlsplit

from standardwebhooks import Webhook
from support import RECEIVER, SECRETS, XID, unique, wsgi_server

import accede
import accede.wsgi

actions = accede.Actions(f"{RECEIVER}/accede/", secret=SECRETS)
_attempts = count(1)


def serving():
    app = accede.wsgi.XidMiddleware(actions.wsgi(), strict=True)
    return wsgi_server(app, urlsplit(RECEIVER).port)


class Recorder:
    """A new action. `events` has (handler, input, call) for each handler that has returned."""

    def __init__(
        self, run=None, *, is_async=False, confirms=True, events=None, on=actions, **options
    ):
        self.events = [] if events is None else events
        self._is_async = is_async
        run = run or (lambda call, value: "done")
        self.action = on.action(unique(), **options)(self._recording("run", run))
        self.action.cancel(self._recording("cancel", lambda call, value: None))
        if confirms:
            self.action.confirm(self._recording("confirm", lambda call, value: None))

    @property
    def handlers(self):
        return [handler for handler, _, _ in self.events]

    def _recording(self, handler, function):
        def record(call, value, result):
            assert accede._context.scope.current_scope().is_local
            self.events.append((handler, value, call))
            return result

        def run(call, value):
            return record(call, value, function(call, value))

        async def run_async(call, value):
            result = function(call, value)
            return record(call, value, await result if hasattr(result, "__await__") else result)

        return run_async if self._is_async else run


def callback(step, direction="compensate", *, xid=XID, branch=1):
    """Returns the headers and the body."""
    fields = {"xid": xid, "branch": branch, "step": step, "direction": direction}
    body = json.dumps({**fields, "attempt": next(_attempts), "input": 7, "results": {}})
    id_, time = f"{xid}-{branch}-{direction}", datetime.now(UTC)
    headers = {
        "content-type": "application/json",
        "webhook-id": id_,
        "webhook-timestamp": str(int(time.timestamp())),
        "webhook-signature": Webhook(SECRETS[1]).sign(id_, time, body),
    }
    return headers, body.encode()
