import pytest
import pytest_asyncio
from asgiref.sync import sync_to_async
from django.db import connections

from .models import Note
from .tests import begin


@pytest.fixture(scope="session")
def seeded(django_db_setup, django_db_blocker):
    begin()
    with django_db_blocker.unblock():
        Note.objects.create(pk=100, text="session")
    yield
    with django_db_blocker.unblock():
        Note.objects.create(pk=101, text="teardown")


@pytest_asyncio.fixture
async def note(transactional_db):
    return await Note.objects.acreate(text="fixture")


def test_writes(seeded, db):
    Note.objects.create(text="test")


@pytest.mark.asyncio
async def test_writes_asynchronously(seeded, note):
    await note.adelete()
    # Otherwise that thread's connection would keep the database from being dropped.
    await sync_to_async(connections.close_all)()
