"""Pools that are older than their parent's first XID, and one that is older than the import."""

import multiprocessing
import sys
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack


def call(name):
    import writing

    return getattr(writing, name)()


def call_in_own_worker(name):
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        return pool.submit(call, name).result()


def start():
    pool = pools.enter_context(ProcessPoolExecutor(1, multiprocessing.get_context(sys.argv[1])))
    pool.submit(int).result()
    return pool


def writes(pool, through=call):
    return pool.submit(through, "write").result()


if __name__ == "__main__":
    with ExitStack() as pools:
        earliest = start()
        import accede.wsgi

        with accede.local():
            early, sibling = start(), start()
        sibling.submit(call, "begin").result()
        assert not writes(sibling)
        assert all([call("write"), writes(earliest), writes(early)])

        app = accede.wsgi.XidMiddleware(lambda *_: [writes(early)])
        assert app({"REQUEST_METHOD": "POST", "HTTP_X_ACCEDE_CONTEXT": "none"}, None) == [False]
        assert writes(early, call_in_own_worker)

        with accede.transaction("test"):
            assert not any(map(writes, [earliest, early, start()]))
            assert not writes(early, call_in_own_worker)
