"""Tests that run without pytest, after a transaction."""

import unittest

from writing import begin, in_thread, write


class Plain(unittest.TestCase):
    def test_writes(self):
        assert write()
        assert not in_thread(write)


class Asynchronous(unittest.IsolatedAsyncioTestCase):
    async def test_writes(self):
        assert write()


begin()
unittest.main()
