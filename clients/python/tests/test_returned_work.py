"""A transaction's function returns something lazy."""

import asyncio
import inspect
import io
import itertools
from functools import partial

import psycopg
import pytest
from support import connect, emails, insert, unique

import accede

transaction = accede.transaction("test")


def save(email):
    with connect(autocommit=True) as connection:
        connection.execute(insert(email))


def read_and_save(email):
    with connect(autocommit=True) as connection:
        assert connection.execute("SELECT FROM customer WHERE email = %s", [email]).rowcount == 1
    save(f"{email} later")


def generate(email):
    yield read_and_save(email)


async def generate_async(email):
    yield read_and_save(email)


async def drain(items):
    return [item async for item in items]


class Observable:
    """As that of RxPY."""

    pipe = subscribe = None


LAZY = {
    "generator": (generate, list),
    "expression": (lambda email: (read_and_save(it) for it in [email]), list),
    "map": (lambda email: map(read_and_save, [email]), list),
    "itertools": (lambda email: itertools.chain(generate(email)), list),
    "asynchronous generator": (generate_async, lambda items: asyncio.run(drain(items))),
    "carried function": (lambda email: accede.carry(partial(read_and_save, email)), lambda f: f()),
}


@pytest.mark.parametrize(("create", "consume"), LAZY.values(), ids=LAZY)
def test_a_lazy_result_can_read_after_the_commit_but_not_write(create, consume, caplog):
    email = unique()
    result = transaction(lambda: save(email) or create(email))()
    with accede.local():
        with pytest.raises(psycopg.errors.FeatureNotSupported):
            consume(result)
        assert accede.current_xid() is None
    assert emails(email) == {""}
    assert "returned a lazy result" in caplog.text


def test_a_lazy_result_that_holds_data_works(level):
    for data in (iter(["tea"]), io.StringIO("tea"), map(str, ["tea"]), (it for it in ["tea"])):
        assert list(accede.local(transaction(lambda result: result))(data)) == ["tea"]


def test_a_returned_generator_can_be_closed():
    def rows():
        try:
            yield
        finally:
            closed.append(True)

    closed, result = [], transaction(lambda: rows())()
    assert inspect.isgenerator(result)
    next(result)
    result.close()
    assert closed
    assert accede.current_xid() is None


@pytest.mark.parametrize(
    ("create", "remedy"), [(partial(asyncio.sleep, 0), "await it"), (Observable, "run it")]
)
def test_work_that_has_not_begun_rolls_back(create, remedy):
    async def place():
        save(email)
        return create()

    email = unique()
    with pytest.raises(TypeError, match=remedy):
        asyncio.run(transaction(place)())
    assert not emails(email)


def test_a_returned_task_cannot_write_and_the_checks_refuse_it(monkeypatch):
    async def later():
        await asyncio.to_thread(save, email)

    async def place():
        return asyncio.create_task(later())

    async def main():
        await (await transaction(place)())

    email = unique()
    with pytest.raises(psycopg.errors.FeatureNotSupported):
        asyncio.run(main())
    monkeypatch.setenv("ACCEDE_CHECKS", "all")
    with pytest.raises(TypeError, match="not done"):
        asyncio.run(main())
    assert not emails(email)
