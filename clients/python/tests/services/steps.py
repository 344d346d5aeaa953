"""What the two services of clients/testing/scenarios share."""

import asyncio
import os
from functools import partial

import requests

import accede

PORT = int(os.environ["PORT"])
DATABASE_URL = os.environ["DATABASE_URL"]
VERIFIER = accede.Verifier(os.environ["WEBHOOK_SECRET"])
ADD = "UPDATE account SET balance = balance + {amount} WHERE id = {id}"
BALANCE = "SELECT balance::text FROM account WHERE id = 'ann'"
ACTIONS = accede.Actions(f"http://127.0.0.1:{PORT}/accede", secret=os.environ["WEBHOOK_SECRET"])


class ForgivenError(Exception):
    """The application's exception handler turns this into 200."""


def redirect_headers(status):
    return {"location": "/health"} if 300 <= status < 400 else {}


def error_name(error):
    if isinstance(error, accede.RolledBackError):
        return f"RolledBackError:{error.code}"
    if isinstance(error, accede.AccedeError) and not isinstance(error, accede.UsageError):
        return type(error).__name__
    while error:
        if code := getattr(error, "sqlstate", None):
            return code
        error = error.__cause__
    return "failed"


def filler(size):
    for start in range(0, size, 65536):
        yield b"." * min(65536, size - start)


def post_plainly(url, value):
    with requests.Session() as session:
        session.trust_env = False
        return session.post(url, json=value, timeout=60)


def report(handler, call, value):
    event = {"handler": handler, "key": call.key, "input": value}
    event |= {"result": call.result, "results": call.results}
    response = post_plainly(os.environ["PROVIDER_URL"], event)
    if response.status_code == 410:
        raise accede.RefusedError("the provider refused")
    response.raise_for_status()
    return response.json()


async def report_async(handler, call, value):
    return await asyncio.to_thread(report, handler, call, value)


def define_actions(run, report):
    defined = {}
    for name, timeout in {"pay": 30, "book": 30, "hurry": 0.2}.items():
        action = defined[name] = ACTIONS.action(name, timeout=timeout)(run)
        action.cancel(partial(report, "cancel"))
        if name != "book":
            action.confirm(partial(report, "confirm"))
    return defined


def saga_steps(action, plan):
    def step(label, forward, **options):
        return action.step(label, label=label, retry_forward=forward, **options)

    return [step(**it) for it in plan]
