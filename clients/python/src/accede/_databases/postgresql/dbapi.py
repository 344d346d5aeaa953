"""Hooks the cursors of psycopg2 and pg8000."""

import functools
import importlib
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any

from ..._context.scope import current_scope
from ..._coordinator.late_work import learn_decision
from ..batches import batch
from ..bypass import guard_for
from ..connection import ENDING, LIBPQ_STATES, UNKNOWN, Link, Query, State, links
from ..errors import is_outage

_STATEMENTS = ("execute", "executemany", "callproc", "copy_expert", "copy_from", "copy_to")
_FETCHES = ("fetchone", "fetchmany", "fetchall", "scroll", "__next__")


def install(driver: Any) -> None:
    """Can be repeated, in case a tracing library has replaced the cursor factory."""
    is_psycopg2 = hasattr(driver, "cursor_factory")
    if driver not in links:
        if is_psycopg2:
            links[driver] = _Psycopg2Link(driver)
            links[driver].note_login(driver.info.options)
        elif hasattr(driver, "parameter_statuses"):
            links[driver] = _hook_instances(driver)
        else:
            raise ValueError(
                f"the driver {driver.__class__.__module__} cannot be hooked; for PostgreSQL, use "
                "psycopg, psycopg2, asyncpg or pg8000"
            )
    if is_psycopg2 and not hasattr(driver.cursor_factory, "_accede_hooked"):
        driver.cursor_factory = _hooked(driver.cursor_factory or _psycopg2().cursor)


def hook_all_cursors(parameters: dict[str, Any]) -> None:
    """Changes the parameters of `psycopg2.connect`, to hook cursors that have their own factory."""
    given = parameters.get("connection_factory") or _psycopg2().connection
    if isinstance(given, type) and not hasattr(given, "_accede_hooked"):
        parameters["connection_factory"] = _hooking(given)


@contextmanager
def ending(driver: object, commits: bool) -> Iterator[None]:
    """Surrounds an ORM's commit or rollback, which the hook of a cursor does not see."""
    link = None if driver is None else links.get(driver)
    if not isinstance(link, DbApiLink):
        yield
        return
    link.start_ending(commits)
    with link.stopping():
        yield


class DbApiLink(Link):
    """The DB-API does not say whether a transaction is open, so this follows the ORM's calls."""

    def __init__(self, driver: Any) -> None:
        self._driver: Callable[[], Any] = weakref.ref(driver)
        self._has_begun = False
        super().__init__()

    def parameter(self, name: str) -> str | None:
        # Older versions of pg8000 keep pairs of bytes.
        reported = dict(getattr(self._driver(), "parameter_statuses", ()))
        return str(reported.get(name) or reported.get(name.encode(), b"").decode())

    def backend_pid(self) -> int | None:
        key = getattr(self._driver(), "_backend_key_data", None)
        return int.from_bytes(key[:4]) if key else None

    def unsupported(self, text: str) -> Exception:
        kind: type[Exception] = importlib.import_module("pg8000").NotSupportedError
        return kind({"C": "0A000", "M": text})

    def autocommits(self) -> bool:
        return bool(self._driver().autocommit) and self._is_idle()

    def state(self) -> State:
        return State.OPEN if self._has_begun else State.IDLE

    def is_between_transactions(self) -> bool:
        return self._is_idle()

    def has_ended_unseen(self) -> bool:
        return not getattr(self._driver(), "_in_transaction", True)

    def probe(self) -> object:
        return self._value_of(self.question)

    def start_ending(self, commits: bool, statement: object = None) -> None:
        super().start_ending(commits, statement)
        self._has_begun = False

    def stop(self, error: BaseException | None) -> None:
        # The ORM discards a broken connection without a rollback.
        if error is not None and is_outage(error):
            self._has_begun = False
        super().stop(error)

    def run(self, statement: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        text = _text_of(statement, [*args, *kwargs.values()])
        ending = ENDING.fullmatch(text) if isinstance(text, str) else None
        if not ending and self.is_between_transactions():
            learn_decision()
        with self.stopping(), batch(self._driver()):
            if ending:
                super().start_ending(ending[1].upper() == "COMMIT", text)
            else:
                self._send(self.start(text or UNKNOWN))
            stays_open = not ending or ending[2] is not None
            self._has_begun = stays_open and not getattr(self._driver(), "autocommit", False)
            with self.guarded(text):
                result = statement(*args, **kwargs)
            self._count_commit()
            return result

    @contextmanager
    def guarded(self, statement: object) -> Iterator[None]:
        if not (guard := guard_for(self, statement)):
            yield
            return
        try:
            self._send(map(Query, guard.opening()))
            yield
        except BaseException as error:
            for text in guard.closing_after(error):
                with suppress(Exception):
                    self._value_of(text)
            raise
        self._value_of(guard.closing())

    def counting_commits(self, rows: Iterable[object]) -> Iterator[object]:
        """psycopg2 takes the next row of `executemany` when the previous one has succeeded."""
        for row in rows:
            yield row
            self._count_commit()

    def tell_now(self) -> None:
        """For statements that bypass the hook, which would otherwise run under the last XID."""
        driver, scope = self._driver(), current_scope()
        setting = self.setting(scope)
        if setting != self.told or self.must_tell_reads(scope.reads):
            # After a BEGIN, the driver would refuse to change the isolation level.
            autocommit, driver.autocommit = driver.autocommit, True
            self._send(self.tell(setting, scope.reads))
            # After an error the pool discards the connection.
            driver.autocommit = autocommit

    def _count_commit(self) -> None:
        if self._is_idle():
            self.commits += 1

    def _is_idle(self) -> bool:
        # Only pg8000 itself knows of a BEGIN in autocommit mode.
        return self.state() is State.IDLE and not getattr(self._driver(), "_in_transaction", False)

    def _send(self, queries: Iterable[Query]) -> None:
        for query in queries:
            query.value = self._value_of(query.text)

    def _value_of(self, text: str) -> object:
        with closing(self._plain_cursor()) as cursor:
            cursor.execute(text)
            return cursor.fetchone()[0] if cursor.description else None

    def _plain_cursor(self) -> Any:
        driver = self._driver()
        return driver.__class__.cursor(driver)


class _Psycopg2Link(DbApiLink):
    def parameter(self, name: str) -> str | None:
        driver = self._driver()
        return None if driver is None or driver.closed else driver.get_parameter_status(name)

    def backend_pid(self) -> int | None:
        return int(self._driver().get_backend_pid())

    def is_closed(self) -> bool:
        driver = self._driver()
        return driver is None or bool(driver.closed)

    def has_ended_unseen(self) -> bool:
        return self.state() is State.IDLE and not self.is_closed()

    def unsupported(self, text: str) -> Exception:
        error: Exception = importlib.import_module("psycopg2.errors").FeatureNotSupported(text)
        error.__setstate__({"pgcode": "0A000", "pgerror": text})
        return error

    def state(self) -> State:
        driver = self._driver()
        if driver is None or driver.closed:
            return State.IDLE
        return LIBPQ_STATES[driver.get_transaction_status()]

    def _plain_cursor(self) -> Any:
        return self._driver().cursor(cursor_factory=_unhooked_cursor())


def _text_of(statement: Callable[..., Any], args: list[object]) -> object:
    # These take a name.
    if getattr(statement, "__name__", None) in ("callproc", "copy_from", "copy_to"):
        return ""
    text = next((it for it in args if isinstance(it, (str, bytes)) or hasattr(it, "as_string")), "")
    is_held = args and getattr(args[0], "withhold", False) and getattr(args[0], "name", None)
    return ["DECLARE CURSOR WITH HOLD FOR ", text] if is_held else text


def _psycopg2() -> Any:
    return importlib.import_module("psycopg2.extensions")


@functools.cache
def _unhooked_cursor() -> type:
    return type("cursor", (_psycopg2().cursor,), {"_accede_hooked": True})


@functools.lru_cache(maxsize=32)
def _hooking(connection_class: type) -> type:
    base = _psycopg2().connection

    def cursor(
        driver: Any, name: Any = None, cursor_factory: Any = None, *args: Any, **kwargs: Any
    ) -> Any:
        is_class = isinstance(cursor_factory, type)
        if is_class and driver in links and not hasattr(cursor_factory, "_accede_hooked"):
            cursor_factory = _hooked(cursor_factory)
        return base.cursor(driver, name, cursor_factory, *args, **kwargs)

    hooking = type("connection", (base,), {"cursor": cursor, "_accede_hooked": True})
    if connection_class is base:
        return hooking
    # Last, because the application's class may choose the cursor's.
    return type(connection_class.__name__, (connection_class, hooking), {})


@functools.lru_cache(maxsize=32)
def _hooked(cursor_class: Any) -> type:
    def wrap(statement: Callable[..., Any]) -> Callable[..., Any]:
        def run(cursor: Any, *args: Any, **kwargs: Any) -> Any:
            link: Any = links[cursor.connection]
            if link.is_direct and cursor.name and not hasattr(cursor, "_accede_guarded"):
                cursor.__class__ = _guarding_fetches(cursor.__class__)
            return link.run(statement, cursor, *args, **kwargs)

        return run

    def executemany(cursor: Any, query: object, vars_list: Iterable[object]) -> Any:
        link: Any = links[cursor.connection]
        return base.executemany(cursor, query, link.counting_commits(vars_list))

    base = _psycopg2().cursor
    counting = type("cursor", (base,), {"executemany": executemany})
    # Last, because the application's class may expect a list.
    bases = (counting,) if cursor_class is base else (cursor_class, counting)
    cursor_class = type(cursor_class.__name__, bases, {})
    methods = {name: wrap(getattr(cursor_class, name)) for name in _STATEMENTS}
    return type(cursor_class.__name__, (cursor_class,), {**methods, "_accede_hooked": True})


@functools.lru_cache(maxsize=32)
def _guarding_fetches(cursor_class: Any) -> type:
    """A cursor on the server runs its query only as it is fetched."""

    def wrap(fetch: Callable[..., Any]) -> Callable[..., Any]:
        def run(cursor: Any, *args: Any, **kwargs: Any) -> Any:
            link: Any = links[cursor.connection]
            with link.guarded("FETCH"):
                return fetch(cursor, *args, **kwargs)

        return run

    methods = {name: wrap(getattr(cursor_class, name)) for name in _FETCHES}
    return type(cursor_class.__name__, (cursor_class,), {**methods, "_accede_guarded": True})


def _hook_instances(driver: Any) -> DbApiLink:
    link, plain_cursor = DbApiLink(driver), driver.cursor

    def hooked_cursor(*args: Any, **kwargs: Any) -> Any:
        cursor = plain_cursor(*args, **kwargs)
        for name in _STATEMENTS:
            if statement := getattr(cursor, name, None):
                setattr(cursor, name, functools.partial(link.run, statement))
        return cursor

    driver.cursor = hooked_cursor
    return link
