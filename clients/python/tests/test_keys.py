import asyncio
import hashlib
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID, uuid4

import asyncpg
import django_project
import httpx
import psycopg_pool
import pydantic
import pytest
from django.db.transaction import atomic
from django.http import QueryDict
from engines import make_engine
from fastapi import FastAPI
from sqlalchemy import create_engine, text
from starlette.datastructures import FormData
from support import (
    CONFLICT,
    DIRECT_URL,
    HELD_DIRECT_URL,
    HELD_URL,
    MYSQL_DIRECT_URL,
    PROXY_URL,
    REQUIRED,
    SETTINGS,
    AbortError,
    connect,
    direct,
    emails,
    ended,
    http_server,
    insert,
    post,
    relay,
    rolled_back,
    unique,
    wait_for,
)
from werkzeug.datastructures import MultiDict

import accede
import accede.asyncpg
import accede.psycopg
from accede import InProgressError, KeyReusedError, RolledBackError, UsageError

RESULT = {"id": 2**70, "items": [0.1, None, True, "\0\u4e16"]}
ON_MYSQL = ["pymysql", "mysqldb", "django-mysql"]
POOL = {"min_size": 1, "kwargs": {"options": REQUIRED}}


@pytest.fixture(scope="module")
def forgetful():
    """The coordinator, except that it has forgotten every key by the time of its next claim."""

    def respond(path, headers, request):
        response = post(path, {**request, "key": unique()} if "key" in request else request)
        return response.status_code, {}, response.json()

    with http_server(respond) as address:
        yield accede.Coordinator(address)


on_mysql = pytest.mark.parametrize("engine", ["pymysql"], indirect=True)


@pytest.fixture
def engine(request):
    engine = make_engine(getattr(request, "param", "psycopg"), size=4)
    yield engine
    engine.dispose()


@pytest.fixture
def nothing_hooked(monkeypatch):
    monkeypatch.setattr(accede._databases.registry, "_noted", [])
    monkeypatch.setattr(accede._databases.registry, "_has_hooked", False)


def counted(work=lambda *args: RESULT, **options):
    """A function of a key and any request, and the XIDs in which it has run."""
    xids = []

    @accede.transaction("keyed", key=lambda key, *request: key, **options)
    def function(key, *request):
        xids.append(accede.current_xid())
        return work(key, *request)

    return function, xids


def write(key, *request):
    with connect() as connection:
        connection.execute(insert(key))
    return RESULT


def fail(*args):
    raise AbortError


def stored(key, url=DIRECT_URL):
    id_ = UUID(bytes=hashlib.sha256(f"accede-key\0keyed\0{key}".encode()).digest()[:16])
    rows = direct("SELECT answer FROM accede_answer WHERE message_id = %s", str(id_), url=url)
    return [json.loads(answer) for (answer,) in rows]


@pytest.mark.parametrize(
    "kind", ["psycopg", "psycopg2", "pg8000", "held", "pool", "django", *ON_MYSQL]
)
def test_key_that_the_coordinator_has_forgotten_is_found_in_the_database(kind, forgetful):
    with database_of(kind) as database:
        function, xids = counted(database=database, coordinator=forgetful, request=lambda _, n: n)
        key = unique()
        assert [function(key, 1), function(key, 1)] == [RESULT, RESULT]
        with pytest.raises(KeyReusedError):
            function(key, 2)
    content = str(int.from_bytes(hashlib.sha256(b"1").digest()[:8]))
    url = {"held": HELD_DIRECT_URL, **dict.fromkeys(ON_MYSQL, MYSQL_DIRECT_URL)}.get(
        kind, DIRECT_URL
    )
    assert (len(xids), stored(key, url)) == (1, [{"content": content, "result": RESULT}])


@contextmanager
def database_of(kind):
    if kind.startswith("django"):
        yield "mysql" if kind in ON_MYSQL else "default"
    elif kind == "pool":
        with psycopg_pool.ConnectionPool(PROXY_URL, **POOL) as pool:
            yield accede.psycopg.install(pool)
    else:
        engine = make_engine("psycopg", url=HELD_URL) if kind == "held" else make_engine(kind)
        yield engine
        engine.dispose()


@pytest.mark.parametrize("kind", ["sqlalchemy", "asyncmy", "asyncpg", "psycopg", "django"])
def test_asynchronous_function_has_keys_too(kind, forgetful):
    async def main():
        database, runs = "default", []
        if is_engine := kind in ("sqlalchemy", "asyncmy"):
            database = make_engine("asyncpg" if kind == "sqlalchemy" else kind)
        if kind == "asyncpg":
            pool = asyncpg.create_pool(PROXY_URL, min_size=1, server_settings=SETTINGS)
            database = accede.asyncpg.install(await pool)
        if kind == "psycopg":
            pool = psycopg_pool.AsyncConnectionPool(PROXY_URL, open=False, **POOL)
            await (database := accede.psycopg.install(pool)).open()

        async def work(n):
            runs.append(n)
            return RESULT

        for coordinator in (None, forgetful):
            options = {"key": uuid4(), "database": lambda: database, "coordinator": coordinator}
            function = accede.transaction("keyed", **options)(work)
            assert [await function(1), await function(n=1)] == [RESULT, RESULT]
            with pytest.raises(KeyReusedError):
                await function(2)
        assert runs == [1, 1]
        if kind != "django":
            await (database.dispose() if is_engine else database.close())

    asyncio.run(main())


@on_mysql
def test_duplicate_that_only_the_database_notices_rolls_back(engine, forgetful):
    def work(key):
        if len(xids) == 1:
            with accede.local():
                function(key)
        return write(f"{key}{len(emails(key))}")

    (function, xids), key = counted(work, database=engine, coordinator=forgetful), unique()
    with pytest.raises(InProgressError):
        function(key)
    assert emails(key) == {"0"}


def test_rollback_frees_the_key_and_retries_claim_it_again(engine):
    def work(key):
        write(key)
        if len(xids) < 3:
            with connect() as connection:
                connection.execute(CONFLICT) if len(xids) == 2 else fail()
        return len(xids)

    (function, xids), key = counted(work, database=engine, retries=1), unique()
    with pytest.raises(AbortError):
        function(key)
    assert [function(key), function(key)] == [3, 3]


@pytest.mark.parametrize(
    "result",
    [(1,), {1: 2}, Decimal(1), accede.Outcome.ACTIVE, float("inf"), "x" * 65_535],
    ids=lambda it: type(it).__name__,
)
def test_result_that_a_duplicate_could_not_get_rolls_back(engine, result):
    (function, _), key = counted(lambda key: write(key) and result, database=engine), unique()
    with pytest.raises(UsageError, match="duplicate could not get"):
        function(key)
    assert (emails(key), stored(key)) == (set(), [])


@dataclass
class Line:
    price: Decimal


class Receipt(pydantic.BaseModel):
    order_id: UUID = pydantic.Field(alias="orderId")
    at: datetime = pydantic.Field(default_factory=lambda: datetime.now(UTC))
    lines: list[Line] = []


class Renamed(pydantic.BaseModel):
    order_id: int = pydantic.Field(serialization_alias="orderId")


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


def returning(annotation, result, **options):
    def function():
        return result

    function.__annotations__["return"] = annotation
    return accede.transaction("keyed", request="same", **options)(function)


def test_annotations_may_name_what_is_defined_later_or_never(engine):
    @accede.transaction("keyed", key=lambda key: key, database=engine)
    def function(key: OnlyForTypeCheckers) -> list[Later]:  # noqa: F821
        return [Later(uuid4())]

    @dataclass
    class Later:
        id: UUID

    key = unique()
    assert function(key) == function(key)


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_duplicate_gets_a_result_of_the_annotated_type(engine, forgetful, is_forgotten):
    receipt = Receipt(orderId=uuid4(), lines=[Line(Decimal("19.90"))])
    for annotation, result in [
        (Receipt, receipt),
        ("list[Receipt] | None", [receipt]),
        (Renamed, Renamed(order_id=1)),
        (Line, Line(Decimal("0.10"))),
        (UUID, uuid4()),
        (Receipt, {"orderId": "FastAPI converts this"}),
        (dict, {"$typed": 1}),
    ]:
        coordinator = forgetful if is_forgotten else None
        options = {"key": unique(), "database": engine, "coordinator": coordinator}
        assert returning(annotation, result, **options)() is result
        again = returning(annotation, None, **options)()
        assert (again, type(again)) == (result, type(result))


def test_result_that_its_annotation_would_change_rolls_back():
    for annotation, result in [
        (Login, Login(password="masked in JSON")),
        (Receipt, Line(Decimal(1))),
        (Any, Line(Decimal(1))),
        (dict[str, Any], {"outcome": [accede.Outcome.ACTIVE]}),
        ("Undefined", Line(Decimal(1))),
    ]:
        with pytest.raises(UsageError, match="duplicate could not get"):
            returning(annotation, result, key=unique(), database=False)()


def test_result_that_no_longer_fits_its_annotation_is_an_error_and_nothing_runs():
    returning(Line, Line(Decimal(1)), key=(key := unique()), database=False)()
    with pytest.raises(UsageError, match="has committed before"):
        returning(Receipt, None, key=key, database=False)()


def test_fastapi_endpoint_with_a_key_repeats_its_response():
    app = FastAPI()

    @app.post("/orders")
    @accede.transaction("keyed", key=lambda order: order.order_id, database=False)
    async def place(order: Receipt) -> Receipt:
        return order

    async def main():
        order = {"orderId": str(uuid4())}
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as client:
            return [await client.post("http://service/orders", json=order) for _ in range(2)]

    first, second = asyncio.run(main())
    assert (first.status_code, first.content) == (200, second.content)


@pytest.mark.parametrize("alias", ["default", "held", "mysql"])
def test_key_works_inside_an_atomic_request_that_has_read(alias, forgetful):
    customers = django_project.Customer.objects.using(alias)
    function, xids = counted(
        lambda key: customers.count() > 0, database=alias, coordinator=forgetful
    )
    key = unique()
    for _ in range(2):
        with atomic(alias):
            assert function(key) is True
    assert len(xids) == 1


@on_mysql
def test_joined_transaction_keeps_its_key_in_the_database_only(engine):
    (function, xids), key = counted(write, database=engine), unique()
    with rolled_back():
        function(key)
    for _ in range(2):
        with accede.transaction("outer"):
            assert [function(key), function(key)] == [RESULT, RESULT]
    assert len(xids) == 2
    with pytest.raises(UsageError, match="only a database"), accede.transaction("outer"):
        counted(database=False)[0](key)


@pytest.mark.parametrize("commits", [True, False])
@on_mysql
def test_joined_duplicate_waits_for_the_decision_of_the_first(engine, commits):
    (function, xids), key = counted(lambda key: accede.current_xid(), database=engine), unique()
    outer, began = accede.transaction("second"), threading.Event()
    with ThreadPoolExecutor() as threads:
        with suppress(AbortError), accede.transaction("first"):
            function(key)
            second = threads.submit(outer(lambda: began.set() or function(key)))
            wait_for(lambda: began.is_set() and (second.done() or engine.pool.checkedout()))
            commits or fail()
        assert (second.result(), len(xids)) == (xids[-1], 1 if commits else 2)


def test_joined_result_does_not_commit_without_the_work_that_was_pending(engine):
    for commits in (True, False):
        with engine.connect() as db, suppress(RolledBackError), accede.transaction("outer") as xid:
            function, _ = counted(lambda key: db.execute(text(insert(key))) and 1, database=engine)
            function(key := unique())
            db.commit() if commits else db.rollback()
        ended(xid)
        assert len(stored(key)) == len(emails(key)) == commits


def test_arguments_are_the_request_unless_they_cannot_be_compared():
    @dataclass
    class Item:
        price: Decimal
        tags: set

    class Cart(pydantic.BaseModel):
        id: UUID
        nonce: UUID = pydantic.Field(default_factory=uuid4)

    class Service:
        @accede.transaction("keyed", key=lambda self, cart, item: cart.id, database=False)
        def place(self, cart, item):
            return unique()

    id_ = uuid4()
    first = Service().place(Cart(id=id_), Item(Decimal(1), {"a", "b"}))
    assert Service().place(cart=Cart(id=id_), item=Item(Decimal(1), {"b", "a"})) == first
    with pytest.raises(KeyReusedError):
        Service().place(Cart(id=id_), Item(Decimal(2), {"a", "b"}))
    with pytest.raises(UsageError, match=r"has a Service.*`request`"):
        Service().place(Cart(id=id_), Service())


class Basket(pydantic.BaseModel):
    coupon: str = pydantic.Field("", exclude=True)
    items: list[str] = pydantic.Field(default_factory=list)
    page: pydantic.HttpUrl | None = None


def filled_later(item):
    basket = Basket()
    basket.items.append(item)
    return basket


@pytest.mark.parametrize(
    "make",
    [
        lambda item: QueryDict(f"item={item}&item=tea"),
        lambda item: MultiDict([("item", "tea"), ("item", item)]),
        lambda item: FormData([("item", item), ("item", "tea")]),
        lambda item: Basket(coupon=item),
        lambda item: Basket(page=f"https://shop.invalid/{item}"),
        filled_later,
    ],
    ids=["django", "flask", "starlette", "excluded", "url", "default"],
)
def test_requests_differ_in_what_their_usual_json_leaves_out(make):
    (function, xids), key = counted(database=False), unique()
    assert [function(key, [make("tv")]), function(key, [make("tv")])] == [RESULT, RESULT]
    with pytest.raises(KeyReusedError):
        function(key, [make("pen")])
    assert len(xids) == 1


def test_missing_key_runs_each_time_and_bad_keys_never():
    function, xids = counted(database=False)
    for key in ("", "\u4e16" * 86, 1.5, True):
        with pytest.raises(UsageError, match="1 to 255 bytes"):
            function(key)
    assert [function(None, object()), function(None), len(xids)] == [RESULT, RESULT, 2]
    with pytest.raises(UsageError, match="cannot be skipped"), accede.transaction("t", key="k"):
        pass


def test_default_database_is_the_only_hooked_one(nothing_hooked):
    (function, xids), keys = counted(), [unique() for _ in range(3)]
    with pytest.raises(UsageError, match="no database"):
        function(keys[0])
    connect().close()
    with pytest.raises(UsageError, match="`database`"):
        function(keys[1])
    with database_of("psycopg"):
        function(keys[1])
        with database_of("pool"), pytest.raises(UsageError, match="`database`"):
            function(keys[2])
        function(keys[2])
    assert ([len(stored(key)) for key in keys], len(xids)) == ([0, 1, 1], 2)


def test_database_that_cannot_keep_results_is_refused_before_anything_begins():
    unhooked = create_engine("postgresql+psycopg://")
    with relay(lambda method, forward: pytest.fail(method)) as coordinator:
        for database in (unhooked, "mariadb", "unknown", True, make_engine("asyncpg")):
            with pytest.raises(UsageError, match="cannot keep results"):
                counted(database=database, coordinator=coordinator)[0]("key")


def test_key_that_was_committed_without_its_result_never_runs_again(engine, impatient):
    impatient("Keys/Commit")
    for database in (engine, False):
        with relay(lambda method, forward: None if method == "Commit" else forward()) as failing:
            with pytest.raises(accede.OutcomeUnknownError) as unknown:
                counted(database=database, coordinator=failing)[0](key := unique())
        accede.Coordinator().commit(unknown.value.xid)
        again, _ = counted(fail, database=database)
        if database:
            assert again(key) == RESULT
        else:
            with pytest.raises(UsageError, match="without its result"):
                again(key)
