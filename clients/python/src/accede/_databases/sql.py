"""The package's own statements, on any of the supported drivers and ORMs."""

import importlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager
from dataclasses import dataclass
from typing import Any, Protocol, cast

from .._errors import UsageError
from .connection import Link, link_of
from .errors import MYSQL_PACKAGES, error_code

MYSQL = ("mysql", "mariadb")
"""The names of the dialect in SQLAlchemy and Django."""

_MISSING_TABLE = ("42P01", 1146)
_ADAPTERS = {
    "sqlalchemy": ".sqlalchemy.sql",
    "django": "..django._sql",
    "psycopg": ".postgresql.psycopg_sql",
    "psycopg_pool": ".postgresql.psycopg_sql",
    "asyncpg": ".postgresql.asyncpg_sql",
    **dict.fromkeys(MYSQL_PACKAGES, ".mysql.sql"),
}


@dataclass
class Statement:
    """`text` has `{name}` for each parameter. Whoever runs it fills in `value`."""

    text: str
    parameters: dict[str, object]
    value: Any = None
    """The first column of the first row, if there is one."""

    @property
    def returns_rows(self) -> bool:
        return self.text.startswith("SELECT") or " RETURNING " in self.text

    def render(self, placeholder: str) -> str:
        """`placeholder` is the driver's notation, with {name} or {number} for the parameter."""
        numbered = enumerate(self.parameters, 1)
        return self.text.format(**{it: placeholder.format(name=it, number=n) for n, it in numbered})


@dataclass
class Sql:
    """An application's connection."""

    dialect: str
    driver: object
    autocommits: bool
    send: Callable[[Statement], Any]
    """Returns the statement's value, or for an asynchronous driver an awaitable of it."""
    is_open: Callable[[], bool] = lambda: False
    """Whether the local transaction that is open now is known to be still open."""

    @property
    def link(self) -> Link | None:
        """Set if the connection is hooked."""
        return link_of(self.driver)

    def run(self, statements: Iterable[Statement]) -> None:
        with _explaining_missing_table():
            for statement in statements:
                statement.value = self.send(statement)

    async def run_async(self, statements: Iterable[Statement]) -> None:
        with _explaining_missing_table():
            for statement in statements:
                statement.value = await self.send(statement)


class Adapter(Protocol):
    """The module for a driver or an ORM. Each has the functions for its kinds of objects."""

    def is_async(self, target: Any) -> bool: ...

    def is_database(self, target: Any) -> bool:
        """Whether this hands out connections that join global transactions."""

    def connection(self, target: Any) -> Sql | None:
        """Returns None for an object that is not a connection or a session."""

    def begin(self, database: Any) -> AbstractContextManager[Sql]:
        """A local transaction on a connection of its own."""

    def begin_async(self, database: Any) -> AbstractAsyncContextManager[Sql]: ...


def adapter(target: object) -> Adapter | None:
    """Chooses by name, because all drivers are optional. A text is an alias of Django."""
    packages = [base.__module__.partition(".")[0] for base in type(target).__mro__]
    for package in ["django"] if isinstance(target, str) else packages:
        if package in _ADAPTERS:
            return cast(Adapter, importlib.import_module(_ADAPTERS[package], __spec__.parent))
    return None


@contextmanager
def _explaining_missing_table() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if error_code(error) in _MISSING_TABLE:
            raise UsageError(
                "this database lacks Accede's tables; run `accede schema create URL`"
            ) from error
        raise
