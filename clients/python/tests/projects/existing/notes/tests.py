# ruff: noqa: RUF012
import os
from concurrent.futures import ThreadPoolExecutor

from django.db import NotSupportedError, connection
from django.test import TestCase, TransactionTestCase

import accede

from .models import Note


def begin():
    """Stands for an earlier test, whatever the order."""
    with accede.transaction("test"):
        pass


def setUpModule():
    begin()


def write_in_thread():
    def write():
        try:
            Note.objects.create(text="thread")
        finally:
            connection.close()

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(write).exception()


class InAtomic(TestCase):
    fixtures = ["notes"]

    @classmethod
    def setUpTestData(cls):
        Note.objects.create(text="class")

    def test_writes(self):
        Note.objects.create(text="test")
        assert Note.objects.filter(text__in=["fixture", "class", "test"]).count() == 3

    async def test_writes_asynchronously(self):
        await Note.objects.acreate(text="test")


class WithFlush(TransactionTestCase):
    fixtures = ["notes"]

    def test_a_thread_has_no_mark(self):
        Note.objects.create(text="test")
        with accede.transaction("test"):
            error = write_in_thread()
        assert isinstance(error, NotSupportedError) == ("IS_PROXIED" in os.environ)
