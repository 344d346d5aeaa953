"""A connection to MySQL or MariaDB, whose local transaction the package follows by itself.

The coroutines here serve all drivers. With a synchronous one they never suspend.
"""

from __future__ import annotations

import inspect
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from ._batches import note_partial_batch
from ._connection import Found, Link, State
from ._context import Scope, current_xid
from ._databases import note_connection
from ._mysql_text import Effect, count_until_commit, writes
from ._sql import is_mysql_conflict, mysql_number

# These need no XID, and the proxy would refuse another one in the transaction that they end.
_CONTROL = {Effect.BEGIN, Effect.COMMIT, Effect.ROLLBACK, Effect.LEAVE_SAVEPOINT}
_AFTER_A_CONFLICT = {Effect.NONE, Effect.LEAVE_SAVEPOINT}
_FOUND = {Effect.READ: Found.NOTHING, Effect.LOCK: Found.ROW_LOCKS, Effect.WRITE: Found.WRITES}
_DEADLOCK, _NOT_SUPPORTED = 1213, 1235
_DRIVER_ERRORS = range(2000, 3000)


class MySqlLink(Link):
    def __init__(self, driver: Any, is_connected: Callable[[Any], object]) -> None:
        super().__init__()
        self._may_bypass_proxy = False
        # Tracing libraries wrap the connection in a proxy, which mysqlclient's methods refuse.
        self._driver: Callable[[], Any] = weakref.ref(inspect.unwrap(driver))
        self._is_connected = is_connected
        self._class: Any = driver.__class__
        """The class from before the hook."""
        self._in_use = threading.Lock()
        self._is_connecting = False
        self._reaches_proxy: bool | None = None
        self._state, self._found = State.IDLE, Found.NOTHING
        self._has_begun = False
        """By BEGIN, which suspends autocommit."""
        self._is_local = False
        """Until the local transaction ends, code outside all scopes runs under `local`."""
        self._lost: Found | None = None
        """What a conflict has rolled back, if the rest of that transaction must be refused."""
        self._results_until_commit: int | None = None
        """Of the last text. At 0, one of its writes has committed."""

    def state(self) -> State:
        driver = self._driver()
        return self._state if driver is not None and self._is_connected(driver) else State.IDLE

    def is_lost(self) -> bool:
        return self._is_connecting

    def probe(self) -> int:
        return self._found

    def autocommits(self) -> bool:
        return not self._has_begun and self._is_automatic()

    def setting(self, scope: Scope) -> str:
        return scope.setting or ("local" if self._is_local else "")

    def has_lost_writes(self) -> bool:
        """Whether a conflict took earlier writes of a transaction that has not been ended yet."""
        return self._lost is Found.WRITES

    def allow_plain_writes(self) -> None:
        # A transaction that has written was allowed to, and cannot change its setting.
        self._is_local = self._is_local or self._found is not Found.WRITES

    def stop(self, succeeded: bool) -> None:
        if self.local:
            self.local.found = self._found
        super().stop(succeeded)

    async def reaches_proxy(self) -> bool:
        """Asks with SHOW, because an unknown SET makes ProxySQL pin the session to one server."""
        if self._reaches_proxy is None:
            try:
                await self._send("SHOW accede.xid")
            except Exception as error:
                if not _is_from_server(error):
                    raise
                self._reaches_proxy = False
            else:
                self._reaches_proxy = True
                note_connection()
        return self._reaches_proxy

    async def run(self, effects: list[Effect], call: Callable[[], Any]) -> Any:
        """Makes one call of the driver. Without effects, that may still switch autocommit."""
        if self._is_connecting:
            return await _result_of(call)
        with self._alone():
            if self._reaches_proxy is None and _CONTROL.issuperset(effects):
                return await self._followed(effects, call)
            if not await self.reaches_proxy():
                self._refuse_write(effects)
                return await self._followed(effects, call)
            with self.stopping():
                await self._refuse_rest(effects)
                if _CONTROL.issuperset(effects):
                    self.start_ending(commits=False)
                else:
                    await self._start_statement()
                return await self._followed(effects, call)

    async def next_result(self, call: Callable[[], Any]) -> Any:
        """Reads the result of a text's next statement."""
        try:
            result = await _result_of(call)
        except Exception:
            if self._results_until_commit == 0:
                note_partial_batch()
            raise
        self._count_result()
        return result

    async def reconnect(self, call: Callable[[], Any]) -> Any:
        """The driver keeps its object, but the new session has no XID and no transaction."""
        with self._alone():
            self._is_connecting = True
            try:
                if self.local:
                    self.local.note_loss()
                self._end(committed=False)
                self._reset()
                self.told = self._reaches_proxy = None
                return await _result_of(call)
            finally:
                self._is_connecting = False

    async def _start_statement(self) -> None:
        # Unlike on PostgreSQL, a conflict needs no ROLLBACK unless it took a BEGIN or a write.
        if self._state is State.FAILED and self._lost is None:
            self._state = State.IDLE
        for query in self.start(None):
            await self._send(query.text)

    async def _followed(self, effects: list[Effect], call: Callable[[], Any]) -> Any:
        was_automatic = self._is_automatic()
        try:
            result = await _result_of(call)
        except BaseException as error:
            self._follow_failure(effects, error, was_automatic)
            raise
        self._results_until_commit = count_until_commit(effects, was_automatic, self._has_begun)
        self._count_result()
        is_automatic = self._is_automatic()
        for effect in effects:
            self._follow(effect, is_automatic)
        if is_automatic and not was_automatic:
            self._follow(Effect.COMMIT, is_automatic)
        return result

    def _count_result(self) -> None:
        if self._results_until_commit:
            self._results_until_commit -= 1
            if self._results_until_commit == 0:
                self.commits += 1

    def _follow(self, effect: Effect, is_automatic: bool) -> None:
        if effect in _FOUND:
            if self._has_begun or not is_automatic:
                self._state, self._found = State.OPEN, max(self._found, _FOUND[effect])
        elif effect not in (Effect.NONE, Effect.LEAVE_SAVEPOINT):
            if self.local:
                self.local.commits = effect is not Effect.ROLLBACK and self._state != State.FAILED
            self._reset()
            self._has_begun = effect is Effect.BEGIN

    def _follow_failure(self, effects: list[Effect], error: object, is_automatic: bool) -> None:
        if _CONTROL.issuperset(effects) and Effect.LEAVE_SAVEPOINT not in effects:
            # A commit that fails has rolled back.
            self._reset()
            return
        is_midway = self._has_begun or self._found is Found.WRITES
        lost = self._found if is_midway else None
        # A statement that fails keeps its locks, and one before it in the text may have written.
        for effect in filter(_FOUND.__contains__, effects):
            self._follow(effect, is_automatic)
        if is_mysql_conflict(error) and self._state is State.OPEN:
            self._reset()
            self._state, self._lost = State.FAILED, lost

    def _is_automatic(self) -> bool:
        driver = self._driver()
        return bool(self._is_connected(driver) and driver.get_autocommit())

    def _reset(self) -> None:
        self._state, self._found = State.IDLE, Found.NOTHING
        self._has_begun = self._is_local = False
        self._lost = None

    async def _refuse_rest(self, effects: list[Effect]) -> None:
        """After a conflict, MySQL would commit the rest of a transaction without its beginning."""
        first = next((it for it in effects if it not in _AFTER_A_CONFLICT), Effect.ROLLBACK)
        if self._lost is None or first in (Effect.BEGIN, Effect.ROLLBACK):
            return
        if first is Effect.COMMIT:
            self._reset()
            # Under an XID, the proxy also refuses statements until the transaction is ended.
            await self._send("ROLLBACK")
        raise self._driver().OperationalError(
            _DEADLOCK,
            "accede: a conflict has rolled back this local transaction; end it, and repeat it all",
        )

    def _refuse_write(self, effects: list[Effect]) -> None:
        if current_xid() and writes(effects):
            raise self._driver().NotSupportedError(
                _NOT_SUPPORTED,
                "accede: a write on this connection would not be part of the global transaction; "
                "connect to accede proxy instead of the database, or write in accede.local",
            )

    async def _send(self, text: str) -> None:
        driver = self._driver()
        await _result_of(lambda: self._class.query(driver, text.encode()))
        # Only mysqlclient leaves the rows unread.
        if hasattr(driver, "store_result"):
            driver.store_result()

    @contextmanager
    def _alone(self) -> Iterator[None]:
        """Another caller's SET could come between this one's SET and its statement."""
        if not self._in_use.acquire(blocking=False):
            raise self._driver().InterfaceError(
                0, "accede: another thread or task is using this connection; give each its own"
            )
        try:
            yield
        finally:
            self._in_use.release()


async def _result_of(call: Callable[[], Any]) -> Any:
    result = call()
    return await result if inspect.isawaitable(result) else result


def _is_from_server(error: Exception) -> bool:
    number = mysql_number(error)
    return bool(number) and number not in _DRIVER_ERRORS and "accede: " not in str(error)
