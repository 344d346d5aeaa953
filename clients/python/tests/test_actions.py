import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from decimal import Decimal

import pytest
import requests
from action_support import Recorder, actions
from psycopg.errors import SerializationFailure
from support import (
    CONFLICT,
    OTHER_SECRET,
    RECEIVER,
    SECRETS,
    AbortError,
    connect,
    ended,
    post,
    unique,
    wsgi_server,
)

import accede
import accede.asgi
import accede.requests
from accede import ActionError, RolledBackError, UsageError

pytestmark = pytest.mark.usefixtures("receiver")

CYCLE = []
CYCLE.append(CYCLE)
NOT_JSON = [float("nan"), CYCLE, Decimal("1.5"), {1: 2}, (1, 2), {1}, b"x", "\ud800", "x" * 65_535]


def fail(call, value):
    raise AbortError


def roll_back(xid):
    post("/accede.v1.Transactions/RollBack", {"xid": str(int(xid, 16))}).raise_for_status()


@pytest.mark.parametrize("value", NOT_JSON, ids=lambda it: type(it).__name__)
def test_input_or_result_that_does_not_survive_json_rolls_back(value):
    recorder = Recorder(lambda call, _: value)
    for given, what, handlers in ((value, "input", []), (1, "result", ["run", "cancel"])):
        with pytest.raises(RolledBackError) as caught, accede.transaction("test"):
            with pytest.raises(ActionError, match=f"{what} of action '{recorder.action.name}'.*; "):
                recorder.action(given)
        ended(caught.value.xid)
        assert recorder.handlers == handlers


def test_handler_may_have_annotations_that_only_a_type_checker_resolves():
    def run(call: accede.Call, value: OnlyForTypeCheckers) -> int:  # noqa: F821
        return value + 1

    action = actions.action(unique())(run)
    action.cancel(run)
    with accede.transaction("test"):
        assert action(1) == 2


def test_call_outside_a_transaction_runs_nothing():
    recorder = Recorder()
    with accede.transaction("test"):
        late = accede.carry(recorder.action)
        with accede.local(), pytest.raises(UsageError, match="outside a global transaction"):
            recorder.action()
    for action in (recorder.action, late):
        with pytest.raises(UsageError, match="outside a global transaction"):
            action()
    assert recorder.events == []


def test_action_that_another_calls_is_told_why_it_cannot_run():
    inner = Recorder()
    with pytest.raises(UsageError, match="another action's handler"), accede.transaction("test"):
        Recorder(lambda call, value: inner.action()).action()
    assert inner.events == []


def test_bad_definitions_are_refused():
    for name in ("", ".a", "a..b", "a/b", "a#b", "a" * 101, fail):
        with pytest.raises(ValueError, match="not an action's name"):
            actions.action(name)
    for url in ("", "/accede", "ftp://a", "http://u:p@a/", "http://a/?b", "http://a/#b", None):
        with pytest.raises(ValueError, match="URL must be"):
            accede.Actions(url, secret=SECRETS)
    for secret in ("", "short", None, []):
        with pytest.raises(ValueError, match="secret"):
            accede.Actions(RECEIVER, secret=secret)
    action = actions.action(unique())(lambda call: None)
    with pytest.raises(ValueError, match="defined twice"):
        actions.action(action.name)(fail)
    with pytest.raises(TypeError, match="one dict"):
        action.cancel(lambda call, one, two: None)
    with pytest.raises(UsageError, match="has no cancel"), accede.transaction("test"):
        action()
    action.cancel(fail)
    with pytest.raises(UsageError, match="takes no input"), accede.transaction("test"):
        action(1)


@pytest.mark.parametrize(
    ("url", "secret", "reason"),
    [("http://127.0.0.1:9/accede", SECRETS, "saga_callbacks"), (RECEIVER, OTHER_SECRET, "secret")],
    ids=["url", "secret"],
)
def test_url_or_secret_that_the_coordinator_refuses_stops_the_action_first(url, secret, reason):
    recorder = Recorder(on=accede.Actions(url, secret=secret))
    with pytest.raises(RolledBackError), accede.transaction("test"):
        with pytest.raises(ActionError, match=f"did not run.*{reason}"):
            recorder.action()
    assert recorder.events == []


def test_second_cancel_that_fails_is_logged_with_the_xid(caplog):
    @actions.action(unique(), timeout=0.05)
    def action(call):
        roll_back(call.xid)
        ended(call.xid)

    action.cancel(lambda call: threading.current_thread() is threading.main_thread() and 1 / 0)
    with pytest.raises(ActionError), accede.transaction("test") as xid:
        action()
    assert f"{xid} outlasted its timeout" in caplog.text


def test_canceled_caller_rolls_back_but_the_cancel_waits_for_its_run():
    async def main():
        started, may_end = asyncio.Event(), asyncio.Event()

        async def run(call, value):
            started.set()
            await may_end.wait()

        recorder = Recorder(run, is_async=True)
        with pytest.raises(RolledBackError, match="CancelledError"):
            async with accede.transaction("test", undo_wait=0) as xid:
                task = asyncio.ensure_future(recorder.action())
                await started.wait()
                task.cancel()
                await asyncio.wait([task])
        may_end.set()
        await asyncio.to_thread(ended, xid)
        assert recorder.handlers == ["run", "cancel"]

    asyncio.run(main())


def test_action_that_is_not_awaited_or_still_runs_rolls_back():
    with pytest.raises(RolledBackError, match="await it"), accede.transaction("test"):
        Recorder(is_async=True).action().close()

    started, may_end = threading.Event(), threading.Event()
    recorder = Recorder(lambda call, value: started.set() or may_end.wait())
    with ThreadPoolExecutor() as threads:
        with pytest.raises(RolledBackError, match="had not ended") as caught:
            with accede.transaction("test", undo_wait=0):
                threads.submit(accede.carry(recorder.action))
                started.wait()
        may_end.set()
    ended(caught.value.xid)
    assert recorder.handlers == ["run", "cancel"]


def test_retry_does_not_repeat_an_action_but_a_transaction_does():
    recorder, attempts = Recorder(), []

    def work():
        attempts.append(accede.current_xid())
        recorder.action()
        if len(attempts) == 1:
            conflict()

    with pytest.raises(RolledBackError, match="outside retry"):
        with accede.transaction("test"), suppress(Exception):
            accede.retry(work)
    assert recorder.handlers == ["run", "cancel"]

    attempts.clear()
    accede.transaction("test", retries=1)(work)()
    ended(attempts[1])
    assert recorder.handlers[2:] == ["run", "cancel", "run", "confirm"]


def conflict():
    with connect() as connection:
        connection.execute(CONFLICT)


def test_retry_does_not_repeat_a_saga_that_has_committed():
    def work():
        accede.run_saga("test", [recorder.action.step()])
        conflict()

    recorder = Recorder(confirms=False)
    with pytest.raises(SerializationFailure):
        accede.retry(work)
    assert recorder.handlers == ["run"]


def test_retry_does_not_repeat_an_action_of_another_thread():
    recorder = Recorder()

    def work():
        threads.submit(accede.carry(recorder.action)).result()
        if len(recorder.events) == 1:
            conflict()

    with ThreadPoolExecutor() as threads, pytest.raises(RolledBackError, match="outside retry"):
        with accede.transaction("test") as xid, suppress(Exception):
            accede.retry(work)
    ended(xid)
    assert recorder.handlers == ["run", "cancel"]


@pytest.mark.parametrize(("method", "calls"), [("GET", 2), ("POST", 1)])
def test_retry_repeats_a_call_to_another_service_only_if_it_reads(method, calls):
    def service(environ, start_response):
        served.append(environ["REQUEST_METHOD"])
        start_response("204 No Content", [])
        return []

    def work():
        http.request(method, address)
        if len(served) == 1:
            conflict()

    served, http = [], accede.requests.install(requests.Session(), strict=True)
    http.trust_env = False
    with wsgi_server(service) as address, http, suppress(RolledBackError):
        with accede.transaction("test") as xid, suppress(Exception):
            accede.retry(work)
    assert (len(served), ended(xid)[0]) == (calls, "COMMITTED" if calls == 2 else "ROLLED_BACK")


def test_task_that_a_failed_attempt_has_left_behind_calls_no_action():
    recorder, tasks = Recorder(is_async=True), []

    async def charge():
        await recorder.action()

    async def work():
        tasks.append(asyncio.ensure_future(charge()))
        if len(tasks) == 1:
            conflict()
        await asyncio.gather(*tasks)

    async def main():
        async with accede.transaction("test"):
            with suppress(Exception):
                await accede.retry(work)

    with pytest.raises(RolledBackError, match="outside retry"):
        asyncio.run(main())
    assert "confirm" not in recorder.handlers
