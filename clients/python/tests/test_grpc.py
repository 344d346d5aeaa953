"""Both kinds of client against both kinds of server, with all four kinds of call."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import grpc
import psycopg
import pytest
from grpc import StatusCode, aio
from support import (
    CONFLICT,
    XID,
    connect,
    emails,
    insert,
    joining,
    rolled_back,
    run_late,
    unique,
    wait_for,
)

import accede.grpc
from accede._context.scope import current_scope

KINDS = ["unary_unary", "unary_stream", "stream_unary", "stream_stream"]
OPTIONS = [("grpc.enable_http_proxy", 0)]
LOST = [("x-accede-context", "none")]
left_open = []


def act(request, context):
    action, _, argument = request.decode().partition(" ")
    if action == "write":
        with connect() as connection:
            connection.execute(insert(argument))
    if action == "swallow":
        with suppress(psycopg.Error), connect() as connection:
            connection.execute(insert(unique()))
    if action == "decline":
        with accede.transaction("test"), connect() as connection:
            connection.execute(insert(argument))
            context.set_code(StatusCode.NOT_FOUND)
    if action == "conflict":
        with connect() as connection:
            connection.execute(CONFLICT)
    if action == "leave-open":
        left_open.append(connection := connect())
        connection.execute(insert(argument))
    if action == "greet":
        return context.send_initial_metadata([("own", "header")]) or b""
    if action == "doom":
        accede.roll_back_only("asked")
        context.set_trailing_metadata([("own", "kept")])
        if argument == "raise":
            raise RuntimeError("asked to fail")
        if argument == "code":
            context.set_code(StatusCode.NOT_FOUND)
    if argument == "abort":
        return context.abort(StatusCode.NOT_FOUND, "own")
    if action in ("write-then", "write-raise"):
        current_scope().has_written = True
    if action in ("code", "write-then", "write-raise"):
        context.set_code(StatusCode[argument])
    if action == "write-raise":
        raise RuntimeError("asked to fail")
    return str(accede.current_xid()).encode()


def sync_behavior(kind):
    def respond(request, context):
        return act(next(request) if kind.startswith("stream") else request, context)

    def stream(request, context):
        yield respond(request, context)

    return stream if kind.endswith("stream") else respond


def async_behavior(kind):
    async def respond(request, context):
        result = act(await context.read() if kind.startswith("stream") else request, context)
        return result if isinstance(result, bytes) else await result or b""

    async def stream(request, context):
        yield await respond(request, context)

    return stream if kind.endswith("stream") else respond


def handlers(behavior):
    methods = {kind: getattr(grpc, f"{kind}_rpc_method_handler")(behavior(kind)) for kind in KINDS}
    return [grpc.method_handlers_generic_handler("test", methods)]


@pytest.fixture(scope="module")
def run():
    """Runs a coroutine, in the caller's context, on the one loop that grpc.aio uses here."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    yield lambda coroutine: asyncio.run_coroutine_threadsafe(coroutine, loop).result(60)
    loop.call_soon_threadsafe(loop.stop)
    thread.join()


@contextmanager
def serving(kind, run, strict):
    async def start_aio():
        interceptors = [accede.grpc.AioServerInterceptor(strict=strict)]
        server = aio.server(handlers=handlers(async_behavior), interceptors=interceptors)
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        return server, port

    if kind == "aio":
        server, port = run(start_aio())
        yield f"127.0.0.1:{port}"
        run(server.stop(None))
        return
    interceptors = [accede.grpc.ServerInterceptor(strict=strict)]
    server = grpc.server(ThreadPoolExecutor(2), handlers(sync_behavior), interceptors)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    yield f"127.0.0.1:{port}"
    server.stop(None).wait()


@pytest.fixture(scope="module", params=["sync", "aio"])
def address(request, run):
    with serving(request.param, run, strict=True) as address:
        yield address


@pytest.fixture(params=["sync", "aio"])
def call(request, address, run):
    def call_sync(kind, text, strict=True, **options):
        with grpc.insecure_channel(address, OPTIONS) as plain:
            channel = accede.grpc.install(plain, strict=strict, allow=[StatusCode.NOT_FOUND])
            result = getattr(channel, kind)(f"/test/{kind}")(argument(kind, text), **options)
            return b"".join(result) if kind.endswith("stream") else result

    async def call_aio(kind, text, strict=True, **options):
        interceptors = accede.grpc.aio_client_interceptors(
            strict=strict, allow=[StatusCode.NOT_FOUND]
        )
        async with aio.insecure_channel(address, OPTIONS, interceptors=interceptors) as channel:
            result = getattr(channel, kind)(f"/test/{kind}")(argument(kind, text), **options)
            return (
                b"".join([it async for it in result]) if kind.endswith("stream") else await result
            )

    def argument(kind, text):
        return iter([text.encode()]) if kind.startswith("stream") else text.encode()

    return call_sync if request.param == "sync" else lambda *a, **k: run(call_aio(*a, **k))


@pytest.mark.parametrize("kind", KINDS)
def test_a_call_joins_and_its_failure_prevents_the_commit(call, kind):
    prefix = unique()
    with rolled_back():
        call(kind, f"write {prefix}undone")
    with accede.transaction("test") as xid:
        assert call(kind, f"write {prefix}kept").decode() == xid
        call(kind, "greet")
        with suppress(grpc.RpcError):
            call(kind, "code NOT_FOUND")
    assert emails(prefix) == {"kept"}
    for text, code in [("doom", "ABORTED"), ("code INTERNAL", "INTERNAL")]:
        with (
            pytest.raises(accede.RolledBackError, match=f"/test/{kind} got the status {code}"),
            accede.transaction("test"),
            suppress(grpc.RpcError),
        ):
            call(kind, text)


def test_refuses_a_success_that_does_not_confirm_the_xid(call, monkeypatch):
    monkeypatch.setattr("accede._calls.headers.JOINED", "renamed")
    for kind, failing in [("unary_unary", pytest.raises), ("stream_stream", suppress)]:
        with (
            pytest.raises(accede.RolledBackError, match="without confirming"),
            accede.transaction("test"),
            failing(accede.UsageError),
        ):
            call(kind, "")


def test_pending_work_and_bad_metadata_are_refused(call):
    with accede.transaction("test") as xid:
        pass
    joined = (*joining(xid).items(), ("x-accede-deadline-ms", "50"))
    for metadata, code in [
        (joined, StatusCode.ABORTED),
        ((), StatusCode.FAILED_PRECONDITION),
        ((("x-accede-xid", "17"),), StatusCode.INVALID_ARGUMENT),
        ((("x-accede-xid", xid),), StatusCode.INVALID_ARGUMENT),
    ]:
        with pytest.raises(grpc.RpcError) as raised:
            call("unary_unary", f"leave-open {unique()}", metadata=metadata)
        assert raised.value.code() == code
    left_open.pop().close()


@pytest.mark.parametrize("kind", ["unary_unary", "stream_stream"])
@pytest.mark.parametrize("strict", [True, False])
def test_an_allowed_status_does_not_hide_rollback_only(call, kind, strict):
    with accede.transaction("test"), pytest.raises(grpc.RpcError, match="own"):
        call(kind, "just abort", strict)
    for how, code in [
        ("code", "NOT_FOUND"),
        ("abort", "NOT_FOUND"),
        ("raise", "UNKNOWN"),
        ("", "ABORTED"),
    ]:
        with (
            pytest.raises(accede.RolledBackError, match=f"{code}, marked rollback-only"),
            accede.transaction("test"),
            pytest.raises(grpc.RpcError) as raised,
        ):
            call(kind, f"doom {how}", strict)
        assert ("own", "kept") in list(raised.value.trailing_metadata())


def test_an_error_after_a_write_rolls_back(call):
    for unknown, text, code, written, outcome in [
        (None, "code UNAVAILABLE", "UNAVAILABLE", "0", "active"),
        (None, "write-then NOT_FOUND", "NOT_FOUND", "1", "rolled back"),
        (None, "write-raise NOT_FOUND", "NOT_FOUND", "1", "rolled back"),
        (XID, "write-then RESOURCE_EXHAUSTED", "ABORTED", "1", "active"),
        (XID, "write-then UNAVAILABLE", "ABORTED", "1", "active"),
        (None, "write-then UNAVAILABLE", "UNAVAILABLE", "1", "rolled back"),
    ]:
        xid = accede.Coordinator().begin("caller")
        with pytest.raises(grpc.RpcError) as raised:
            call("unary_unary", text, metadata=(*joining(unknown or xid).items(),))
        assert ("x-accede-written", written) in list(raised.value.trailing_metadata())
        assert (raised.value.code().name, accede.outcome(xid)) == (code, outcome)


def test_a_caller_may_leave_a_stream_that_has_written(monkeypatch):
    def stream(request, context):
        scopes.append(current_scope())
        scopes[0].has_written = True
        while True:
            yield b"progress"

    scopes, rollbacks = [], []
    # A rollback's own thread would race with the commit.
    monkeypatch.setattr("accede._calls.response.in_thread", rollbacks.append)
    interceptors = [accede.grpc.ServerInterceptor()]
    server = grpc.server(ThreadPoolExecutor(1), handlers(lambda kind: stream), interceptors)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    with grpc.insecure_channel(f"127.0.0.1:{port}", OPTIONS) as plain, accede.transaction("test"):
        responses = accede.grpc.install(plain, strict=False).unary_stream("/test/unary_stream")(b"")
        next(responses)
        responses.cancel()
        wait_for(lambda: scopes[0].is_over)
    server.stop(None).wait()
    assert not rollbacks


@pytest.mark.parametrize("strict", [True, False])
def test_retries_repeats_a_transaction_after_a_conflict_in_its_call(call, strict):
    texts = ["conflict", "code INTERNAL", "unreached"]

    @accede.transaction("test", retries=2)
    def order():
        call("unary_unary", texts.pop(0), strict)

    with pytest.raises(grpc.RpcError):
        order()
    assert texts == ["unreached"]


def test_a_caller_has_written_if_its_call_has(call):
    for text, has_written in [("", False), ("write-then OK", True)]:
        with accede.transaction("test"):
            scope = current_scope()
            call("unary_unary", text, strict=False)
        assert scope.may_have_written == has_written


def test_a_late_call_is_ordinary_after_a_commit_and_refused_after_a_rollback(call):
    with pytest.raises(grpc.RpcError, match="requires a transaction"):
        run_late(lambda: call("unary_unary", ""), commits=True)
    with pytest.raises(accede.UsageError, match="rolled back"):
        run_late(lambda: call("unary_unary", ""), commits=False)


def test_a_call_that_has_lost_its_context_cannot_write():
    interceptors = [accede.grpc.ServerInterceptor()]
    server = grpc.server(ThreadPoolExecutor(1), handlers(sync_behavior), interceptors)
    port, prefix = server.add_insecure_port("127.0.0.1:0"), unique()
    server.start()
    with grpc.insecure_channel(f"127.0.0.1:{port}", OPTIONS) as plain:
        write = accede.grpc.install(plain).unary_unary("/test/unary_unary")
        with suppress(grpc.RpcError):
            write(f"write {prefix}lost".encode())
        with accede.local():
            write(f"write {prefix}local".encode())
    server.stop(None).wait()
    assert emails(prefix) == {"local"}


def send_plainly(address, text, metadata=()):
    """Returns the status, and whether it is marked rollback-only."""
    with grpc.insecure_channel(address, OPTIONS) as channel:
        call = channel.unary_unary("/test/unary_unary").future(text.encode(), metadata=metadata)
        return call.code(), ("x-accede-rollback-only", "1") in call.trailing_metadata()


def test_a_strict_server_marks_its_refusal_of_a_call_that_has_lost_its_xid(address):
    assert send_plainly(address, "read", LOST) == (StatusCode.FAILED_PRECONDITION, True)


@pytest.mark.parametrize("kind", ["sync", "aio"])
def test_a_call_without_an_xid_cannot_hide_a_failure(kind, run):
    email = unique()
    with serving(kind, run, strict=False) as address:
        assert send_plainly(address, "read", LOST) == (StatusCode.OK, False)
        assert send_plainly(address, "swallow", LOST) == (StatusCode.OK, True)
        assert send_plainly(address, f"write {email}", LOST) == (StatusCode.UNKNOWN, True)
        send_plainly(address, f"decline {email}")
    assert emails(email) == set()
