"""A transaction's function returns something lazy."""

import asyncio
import itertools
from functools import partial

import pytest
from support import connect, emails, insert, unique

import accede

transaction = accede.transaction("test")


def save(email):
    with connect(autocommit=True) as connection:
        connection.execute(insert(email))


def generate():
    yield


class Observable:
    """As that of RxPY."""

    pipe = subscribe = None


@pytest.mark.parametrize(
    "result", [zip(), map(int, "1"), itertools.count(), (it for it in "tea"), lambda: None]
)
def test_a_lazy_result_is_returned_as_it_is_and_leaves_late_work_alone(result):
    email, late = unique(), []
    assert transaction(lambda: late.append(accede.carry(save)) or result)() is result
    late[0](email)
    assert emails(email) == {""}


def test_a_returned_generator_rolls_back():
    email = unique()
    with pytest.raises(TypeError, match="returned a generator"):
        transaction(lambda: save(email) or generate())()
    assert not emails(email)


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


def test_a_returned_task_rolls_back():
    async def later():
        await asyncio.to_thread(save, email)

    async def place():
        return asyncio.create_task(later())

    async def main():
        await (await transaction(place)())

    email = unique()
    with pytest.raises(TypeError, match="not done"):
        asyncio.run(main())
    assert not emails(email)
