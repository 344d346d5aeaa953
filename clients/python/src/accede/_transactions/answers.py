"""The table accede_answer, which keeps a key's result for longer than the coordinator does."""

import json
from collections.abc import Callable
from typing import Any

from .._databases.registry import has_hooked, only_database
from .._databases.sql import MYSQL, Statement, adapter
from .._errors import UsageError
from .hook import off_loop
from .retry import retry

_ID = "CAST({id} AS uuid)"

Step = Callable[[bool], Statement]
"""Gives the statement for MySQL, or else for PostgreSQL."""


class Answers:
    """Each statement runs under the current XID, in a local transaction of its own."""

    def __init__(self, database: Any, is_async: bool, title: str) -> None:
        library = adapter(database)
        if not (library and library.is_database(database)):
            given = repr(database) if isinstance(database, str) else type(database).__name__
            raise UsageError(
                f"{title} cannot keep results in {given}; as `database`, pass an engine or a pool "
                "that `install` has hooked, or a Django alias that connects to accede proxy"
            )
        self._database, self._library = database, library
        if library.is_async(database) and not is_async:
            raise UsageError(
                f"{title} cannot keep results in an asynchronous {type(database).__name__}; "
                "decorate an `async def`, or pass a synchronous `database`"
            )

    def run(self, step: Step) -> Any:
        def once() -> Any:
            with self._library.begin(self._database) as sql:
                sql.run([statement := step(sql.dialect in MYSQL)])
            return statement.value

        return retry(once)

    async def run_async(self, step: Step) -> Any:
        async def once() -> Any:
            async with self._library.begin_async(self._database) as sql:
                await sql.run_async([statement := step(sql.dialect in MYSQL)])
            return statement.value

        if not self._library.is_async(self._database):
            return await off_loop(lambda: self.run(step))
        return await retry(once)


def choose(database: Any, is_async: bool, title: str) -> Answers | None:
    """Resolves the option `database`. Returns None if only the coordinator keeps results."""
    if database is False:
        return None
    if database is None and not has_hooked():
        raise UsageError(
            f"{title} has a key, but no database to keep its results; hook one and pass it as "
            "`database`, or pass database=False to keep them for minutes only"
        )
    if database is None and (database := only_database()) is None:
        raise UsageError(
            f"{title} has a key, and this process has not hooked exactly one engine or pool; pass "
            "the one that keeps results as `database`, or False to keep them for minutes only"
        )
    return Answers(database() if callable(database) else database, is_async, title)


def look_up(id_: str) -> Step:
    # Each of these waits for a row whose transaction is undecided.
    select = "SELECT answer FROM accede_answer WHERE message_id = {id} FOR UPDATE"
    update = f"UPDATE accede_answer SET answer = answer WHERE message_id = {_ID} RETURNING answer"
    return lambda is_mysql: Statement(select if is_mysql else update, {"id": id_})


def store(id_: str, content: int, result: bytes) -> Step:
    def statement(is_mysql: bool) -> Statement:
        values = f"({'{id}' if is_mysql else _ID}, {{answer}})"
        return Statement(f"INSERT INTO accede_answer (message_id, answer) VALUES {values}", row)

    row: dict[str, object] = {
        "id": id_,
        "answer": b'{"content":"%d","result":%b}' % (content, result),
    }
    return statement


def read(answer: Any) -> tuple[int, Any]:
    """Returns the request's fingerprint and the result."""
    fields = json.loads(bytes(answer))
    return int(fields["content"]), fields["result"]
