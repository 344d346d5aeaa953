import pytest

import accede
from accede._context.unmarked import note_xid

pytest.register_assert_rewrite("support", "action_support", "mysql_support")
# No test may depend on an earlier one for this. Those of the other state start a new process.
note_xid()


@pytest.fixture(scope="session", autouse=True)
def mysql_tables():
    from mysql_support import create_tables

    create_tables()


@pytest.fixture(autouse=True)
def no_transaction_leaks():
    yield
    assert accede.current_xid() is None


@pytest.fixture(scope="module")
def receiver():
    """Serves `action_support.actions` where the coordinator may call them."""
    from action_support import serving

    with serving():
        yield


@pytest.fixture
def impatient(monkeypatch):
    """Shortens the retries of the named call, for tests in which it never succeeds."""
    return lambda method: monkeypatch.setitem(accede._coordinator.client._PATIENCE, method, 0.3)
