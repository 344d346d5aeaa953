"""Runs with `-X thread_inherit_context`. Each pool's thread starts in its first caller's scope."""

from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar, copy_context
from threading import Thread

from writing import write

import accede

language = ContextVar("language")
language.set("pt")

with ThreadPoolExecutor(1) as from_local, ThreadPoolExecutor(1) as from_transaction:
    with accede.local():
        assert from_local.submit(language.get).result() == "pt"
    with accede.transaction("first"):
        from_transaction.submit(int).result()

    with accede.transaction("second") as xid:
        for pool in (from_local, from_transaction):
            assert not pool.submit(write).result()
            assert pool.submit(accede.carry(accede.current_xid)).result() == xid

        seen = []
        thread = Thread(target=lambda: seen.append(accede.current_xid()), context=copy_context())
        thread.start()
        thread.join()
        assert seen == [xid]
