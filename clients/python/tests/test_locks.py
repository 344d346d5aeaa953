import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from support import AbortError, connect, emails, insert, post, relay, unique, wait_for

import accede
from accede import BeginError, LockLostError, RolledBackError


def elsewhere(function):
    with ThreadPoolExecutor(1) as threads:
        return threads.submit(function).result()


def take_away(held):
    post("/accede.v1.Transactions/RollBack", {"xid": held._id}).raise_for_status()


def test_wait_that_is_longer_than_the_coordinator_allows_rejoins_the_queue(monkeypatch):
    name, calls = unique(), []
    with accede.lock(name, wait=3600):
        pass
    monkeypatch.setattr(accede._transactions.held_lock, "_MAX_WAIT_SECONDS", 0.05)
    with relay(lambda method, forward: calls.append(method) or forward()) as coordinator:
        with ThreadPoolExecutor(1) as threads, accede.lock(name):
            waiter = threads.submit(accede.lock(name, wait=60, coordinator=coordinator)(lambda: 1))
            wait_for(lambda: calls.count("Take") >= 2)
        assert waiter.result() == 1


def test_refused_renewal_shows_and_raises_unless_another_error_does():
    for error in (LockLostError, AbortError):
        with pytest.raises(error), accede.lock(unique(), term=0.6) as held:
            take_away(held)
            wait_for(lambda: held.is_lost)
            with pytest.raises(BeginError), accede.transaction("test"):
                pass
            if error is AbortError:
                raise AbortError


def test_transaction_in_another_thread_cannot_commit_after_its_lock_is_lost():
    name, email = unique(), unique()

    @accede.transaction("test")
    def work():
        with connect() as connection:
            connection.execute(insert(email))
        take_away(outer)

    with pytest.raises(LockLostError), accede.lock(name) as outer, accede.lock(name, wait=0):
        with pytest.raises(RolledBackError) as caught:
            elsewhere(accede.carry(work))
    assert (caught.value.code, emails(email)) == ("LOCK_LOST", set())


def test_bad_lock_is_refused():
    with pytest.raises(ValueError, match="term"):
        accede.lock("a", term=0)
    with pytest.raises(BeginError, match="cannot take lock"), accede.lock("x" * 200):
        pass


def test_asynchronous_lock_protects_transactions_and_survives_cancellation():
    async def main():
        name = unique()
        with pytest.raises(RolledBackError, match="named lock"):
            async with accede.lock(name) as held, accede.transaction("test"):
                take_away(held)

        waiter = asyncio.ensure_future(accede.lock(name)(asyncio.sleep)(0))
        with accede.lock(name):
            await asyncio.sleep(0)
            waiter.cancel()
        await asyncio.wait([waiter])
        async with accede.lock(name, wait=5):
            pass

    asyncio.run(main())


def test_task_that_outlives_its_lock_begins_a_transaction_only_after_a_success():
    async def main(fails):
        with suppress(AbortError), accede.lock(unique()):
            task = asyncio.ensure_future(accede.transaction("late")(asyncio.sleep)(0))
            if fails:
                raise AbortError
        await task

    asyncio.run(main(fails=False))
    with pytest.raises(BeginError, match="no longer held"):
        asyncio.run(main(fails=True))
