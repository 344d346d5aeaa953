import asyncio
import contextvars
import inspect
import pickle
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

import pytest
from support import OTHER_XID, XID, AbortError, ended, relay, unique, wait_for

import accede


def with_block(work):
    with accede.transaction("test") as xid:
        assert xid == accede.current_xid()
        return work()


def decorator(work):
    return accede.transaction("test")(work)()


def async_with_block(work):
    async def main():
        async with accede.transaction("test"):
            return work()

    return asyncio.run(main())


def async_decorator(work):
    @accede.transaction("test")
    async def main():
        await asyncio.sleep(0)
        return work()

    assert inspect.iscoroutinefunction(main)
    assert main.__name__ == "main"
    return asyncio.run(main())


forms = pytest.mark.parametrize("form", [with_block, decorator, async_with_block, async_decorator])


@forms
def test_success_commits(form):
    assert ended(form(accede.current_xid)) == ("COMMITTED", None)


@forms
@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (AbortError("no\nrooms \ud800"), "no rooms"),
        (AbortError("é" * 9999), "é" * 50),
        (SystemExit(), "SystemExit"),
    ],
    ids=["unprintable", "long", "exit"],
)
def test_an_error_rolls_back_and_is_raised_unchanged(form, error, reason):
    xids = []

    def work():
        xids.append(accede.current_xid())
        raise error

    with pytest.raises(type(error)) as raised:
        form(work)
    assert raised.value is error
    status, detail = ended(xids[0])
    assert (status, detail[:50]) == ("ROLLED_BACK", reason)


def test_an_error_that_cannot_be_printed_still_rolls_back():
    class MuteError(Exception):
        def __str__(self):
            raise AttributeError

    with pytest.raises(MuteError), accede.transaction("test") as xid:
        raise MuteError
    assert ended(xid) == ("ROLLED_BACK", "MuteError")


@forms
def test_a_nested_transaction_joins_and_ends_nothing(form):
    with accede.transaction("outer") as xid:
        assert form(accede.current_xid) == xid
        assert accede.Coordinator().outcome(xid) == "active"
    assert accede.outcome(xid) is accede.Outcome.COMMITTED


@forms
def test_the_first_reason_to_roll_back_is_reported(form):
    def work():
        accede.roll_back_only("first")
        accede.roll_back_only("second")

    with pytest.raises(accede.RolledBackError) as raised:
        form(work)
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.code, error.detail) == ("REQUESTED", "first")
    assert ended(error.xid) == ("ROLLED_BACK", "first")


def test_rollback_only_under_use_xid_is_not_lost():
    xid = accede.Coordinator().begin("elsewhere")
    with pytest.raises(accede.RolledBackError, match="asked"), accede.use_xid(xid):
        accede.roll_back_only("asked")
    assert ended(xid) == ("ROLLED_BACK", "asked")


def test_a_finished_transaction_is_not_joined(caplog):
    with accede.transaction("first") as first:
        leaked = contextvars.copy_context()
    second = leaked.run(with_block, accede.current_xid)
    assert second != first
    assert ended(second)[0] == "COMMITTED"
    assert leaked.run(accede.outgoing_headers) == {}
    leaked.run(accede.roll_back_only, "too late")
    assert "too late" in caplog.text


@pytest.mark.parametrize(
    ("status", "undo_wait", "warning"),
    [("STUCK", 60, "stuck"), ("ROLLING_BACK", 0.05, "undone"), ("ROLLING_BACK", 0, None)],
)
def test_the_wait_for_the_undo_is_bounded(status, undo_wait, warning, caplog):
    def interfere(method, forward):
        code, headers, response = forward()
        shown = status if method == "GetOutcome" else "ROLLING_BACK"
        return code, headers, {**response, "status": f"STATUS_{shown}"}

    with (
        relay(interfere) as coordinator,
        pytest.raises(AbortError),
        accede.transaction("test", coordinator=coordinator, undo_wait=undo_wait) as xid,
    ):
        raise AbortError
    assert (xid in caplog.text and warning in caplog.text) if warning else not caplog.text


def test_every_rollback_code_has_a_text():
    proto = (Path(__file__).parents[3] / "proto/proto/accede/v1/common.proto").read_text()
    codes = proto.partition("message RollBackReason")[2].partition("}")[0]
    assert set(re.findall(r"(\w+) = \d", codes)) == set(accede._coordinator.client._CAUSES)


def test_released_names_keep_their_values():
    assert accede.CannotBeginError is accede.BeginError
    assert {"rolled back": 1}[accede.Outcome.ROLLED_BACK]
    assert [f"{it}" for it in accede.Outcome] == ["active", "committed", "rolled back"]


def test_a_suspended_transaction_is_not_joined():
    with accede.transaction("outer") as outer:
        with accede.use_xid(None), accede.transaction("inner") as inner:
            assert inner != outer
        assert accede.current_xid() == outer


def test_a_timeout_is_reported_with_its_cause():
    timed = accede.transaction("slow", timeout=timedelta(milliseconds=1))
    with pytest.raises(accede.RolledBackError, match="timed out") as raised, timed as xid:
        ended(xid)
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.xid, error.cause) == (xid, "TIMED_OUT")


@pytest.mark.parametrize("cancel_during", ["Begin", "work", "RollBack"])
def test_cancellation_rolls_back(cancel_during):
    reached, canceled, xids = threading.Event(), threading.Event(), []

    def interfere(method, forward):
        if method == cancel_during:
            reached.set()
            canceled.wait(60)
        response = forward()
        xids.append(f"{int(response[2]['xid']):016x}")
        return response

    async def work():
        if cancel_during == "RollBack":
            raise AbortError
        reached.set()
        await asyncio.Event().wait()

    async def main(coordinator):
        task = asyncio.create_task(accede.transaction("test", coordinator=coordinator)(work)())
        await asyncio.to_thread(reached.wait, 60)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    with relay(interfere) as coordinator:
        asyncio.run(main(coordinator))
        canceled.set()
        wait_for(lambda: len(xids) >= 2)
    reason = "AbortError" if cancel_during == "RollBack" else "CancelledError"
    assert ended(xids[-1]) == ("ROLLED_BACK", reason)


def test_a_full_executor_does_not_delay_a_commit():
    async def main():
        loop, release = asyncio.get_running_loop(), threading.Event()
        loop.set_default_executor(ThreadPoolExecutor(1))
        blocked = loop.run_in_executor(None, release.wait, 30)
        async with accede.transaction("test"):
            pass
        release.set()
        assert await blocked

    asyncio.run(main())


def test_a_thread_gets_the_transaction_only_through_carry():
    with ThreadPoolExecutor(1) as thread:
        # Where threads inherit their creator's context, this one has none to inherit.
        thread.submit(int).result()
        with accede.use_xid(XID):
            assert thread.submit(accede.carry(accede.current_xid)).result() == XID
            assert thread.submit(accede.current_xid).result() is None


def test_a_generator_that_is_closed_elsewhere_changes_no_xid():
    def rows():
        with accede.use_xid(XID):
            yield

    with ThreadPoolExecutor(1) as thread:
        generator = rows()
        thread.submit(next, generator).result()
    with accede.use_xid(OTHER_XID):
        generator.close()
        assert accede.current_xid() == OTHER_XID


def test_misuse_is_named():
    def generator():
        yield

    with pytest.raises(TypeError, match="needs a name"):
        accede.transaction(generator)
    with pytest.raises(TypeError, match="generator"):
        accede.transaction("test")(generator)
    with pytest.raises(TypeError, match="returned a coroutine"):
        decorator(lambda: asyncio.sleep(0))
    with pytest.raises(ValueError, match="timeout"):
        accede.transaction("test", timeout=float("nan"))
    with pytest.raises(accede.InvalidXidError):
        accede.use_xid("'; SELECT 1; --'")
    with pytest.raises(accede.CannotBeginError, match="name"), accede.transaction("x" * 999):
        pass
    with pytest.raises(accede.UsageError, match="outside"):
        accede.roll_back_only("asked")
    shared = accede.transaction("test")
    with shared, pytest.raises(RuntimeError, match="entered twice"), shared:
        pass


def test_a_key_without_a_request_is_refused():
    keyed = accede.transaction("test", key=lambda *_: unique(), database=False)
    assert keyed(lambda order: order)(2) == 2
    with pytest.raises(accede.UsageError, match="no request"):
        keyed(lambda: 1)()


@pytest.mark.parametrize(
    "outer", [accede.transaction, lambda name: accede.use_xid(accede.Coordinator().begin(name))]
)
def test_an_unawaited_inner_transaction_prevents_the_commit(outer):
    async def main():
        with outer("outer"):
            task = asyncio.create_task(accede.transaction("inner")(asyncio.Event().wait)())
            await asyncio.sleep(0)
        await task

    with pytest.raises(accede.RolledBackError, match="'inner' was still running"):
        asyncio.run(asyncio.wait_for(main(), 60))


def test_a_wrapper_that_would_do_nothing_says_so():
    def rows():
        yield

    with pytest.raises(TypeError, match="generator"):
        accede.after_commit(rows)
    for run in (decorator, accede.retry, lambda work: accede.carry(work)()):
        with pytest.raises(TypeError, match="generator"):
            run(contextmanager(rows))
        run(lambda: (row for row in ()))
        with pytest.raises(TypeError, match="generator"):
            run(lambda: rows())
    with pytest.raises(TypeError, match="coroutine"):
        accede.carry(asyncio.sleep)(0)
    with pytest.raises(TypeError, match="constructor"):
        accede.transaction("test")(AbortError)


def test_a_timeout_as_text_is_refused_with_the_remedy():
    with pytest.raises(TypeError, match="seconds or a timedelta, not '30s'"):
        accede.transaction("test", timeout="30s")
