"""A connection to MySQL or MariaDB, whose local transaction the package follows by itself.

The coroutines here serve all drivers. With a synchronous one they never suspend.
"""

import inspect
import threading
import weakref
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from ..._context.scope import Scope, current_xid
from ..._coordinator.late_work import learn_decision, learn_decision_async
from ..batches import note_partial_batch
from ..bypass import MySqlGuard, refusal
from ..connection import Found, Link, State
from ..errors import is_conflict, is_definite, mysql_number
from ..registry import note_connection
from ..sql_text import Effect, count_until_commit

# These need no XID, and the proxy would refuse another one in the transaction that they end.
_ENDINGS = {Effect.COMMIT, Effect.ROLLBACK, Effect.LEAVE_SAVEPOINT}
_CONTROL = {Effect.BEGIN, *_ENDINGS}
_AFTER_A_CONFLICT = {Effect.NONE, Effect.LEAVE_SAVEPOINT}
_FOUND = {
    Effect.READ: Found.NOTHING,
    Effect.UNGUARDABLE_READ: Found.NOTHING,
    Effect.LOCK: Found.ROW_LOCKS,
    Effect.WRITE: Found.WRITES,
}
# These stand in for the text, which `Link` would read by PostgreSQL's rules.
_KEYWORDS: dict[tuple[Effect, ...], str] = {(Effect.READ,): "SELECT", (Effect.WRITE,): "UPDATE"}
_DEADLOCK, _NOT_SUPPORTED, _READ_ONLY = 1213, 1235, 1792


class MySqlLink(Link):
    def __init__(self, driver: Any, is_connected: Callable[[Any], object], is_async: bool) -> None:
        super().__init__()
        self.is_direct, self._is_async = False, is_async
        # Tracing libraries wrap the connection in a proxy, which mysqlclient's methods refuse.
        self._driver: Callable[[], Any] = weakref.ref(inspect.unwrap(driver))
        # mysqlclient does not keep the name.
        self.note_login(getattr(driver, "user", None) or getattr(driver, "_user", None))
        self._is_connected = is_connected
        self._class: Any = driver.__class__
        """The class from before the hook."""
        self._in_use = threading.Lock()
        self._is_connecting = False
        self._has_asked = False
        self._guard = MySqlGuard(self, self._send)
        self._state, self._found = State.IDLE, Found.NOTHING
        self._has_changed_rows = False
        self._is_in_doubt = False
        """A failure or a savepoint may have taken back its writes, which only the proxy knows."""
        self._has_begun = False
        """By BEGIN, which suspends autocommit."""
        self._is_local = False
        """Until the local transaction ends, code outside all scopes runs under `local`."""
        self._lost: Found | None = None
        """What a conflict has rolled back, if the rest of that transaction must be refused."""
        self._results_until_commit: int | None = None
        """How many results remain until a write in the last query has committed."""

    def state(self) -> State:
        driver = self._driver()
        return self._state if driver is not None and self._is_connected(driver) else State.IDLE

    def is_lost(self) -> bool:
        return self._is_connecting

    def is_closed(self) -> bool:
        driver = self._driver()
        return driver is None or not self._is_connected(driver)

    def probe(self) -> object:
        if self._is_async:
            raise RuntimeError("this driver cannot be asked without awaiting")
        return finish(self._ask())

    async def probe_async(self) -> object:
        return await (self._ask() if self._is_async else super().probe_async())

    def unsupported(self, text: str) -> Exception:
        error: Exception = self._driver().NotSupportedError(_NOT_SUPPORTED, text)
        return error

    def autocommits(self) -> bool:
        return not self._has_begun and self._is_automatic()

    def setting(self, scope: Scope) -> str:
        return super().setting(scope) or ("local" if self._is_local else "")

    def has_lost_writes(self) -> bool:
        """Whether a conflict took earlier writes of a transaction that has not been ended yet."""
        return self._lost is Found.WRITES

    def must_tell_reads(self, reads: str) -> bool:
        """MySQL's protocol has no announcements, and the proxy accepts the setting in any case."""
        return not self.is_direct and reads != self._told_reads

    def allow_plain_writes(self) -> None:
        # A transaction that has written was allowed to, and cannot change its setting.
        self._is_local = self._is_local or self._found is not Found.WRITES

    def stop(self, error: BaseException | None) -> None:
        if self.local:
            self.local.found = None if self._is_in_doubt else self._found
        super().stop(error)

    async def reaches_proxy(self) -> bool:
        """Asks with SHOW, because an unknown SET makes ProxySQL pin the session to one server."""
        if not self._has_asked:
            try:
                await self._send(self.question)
            except Exception as error:
                if not is_definite(error) or "accede: " in str(error):
                    raise
                self.is_direct = True
            else:
                note_connection()
            self._has_asked = True
            if self.address:
                self.note_address(self.address)
        return not self.is_direct

    async def run(self, effects: list[Effect], call: Callable[[], Any], text: object = None) -> Any:
        """Makes one call of the driver. Without effects, that may still switch autocommit."""
        if self._is_connecting:
            return await _result_of(call)
        if not _ENDINGS.issuperset(effects) and self.is_between_transactions():
            await _result_of(learn_decision_async if self._is_async else learn_decision)
        with self._alone():
            if not self._has_asked and _CONTROL.issuperset(effects):
                return await self._followed(effects, call)
            if not await self.reaches_proxy():
                return await self._guarded(effects, call, text)
            with self.stopping():
                await self._refuse_rest(effects)
                if _CONTROL.issuperset(effects):
                    is_beginning = self._is_beginning and _ENDINGS.isdisjoint(effects)
                    self.start_ending(Effect.COMMIT in effects and self._has_changed_rows, text)
                    self._is_beginning = is_beginning
                else:
                    await self._start_statement(effects, text)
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
                self.told, self._guard = None, MySqlGuard(self, self._send)
                self._has_asked = self.is_direct = False
                return await _result_of(call)
            finally:
                self._is_connecting = False

    async def _start_statement(self, effects: list[Effect], text: object) -> None:
        # Unlike on PostgreSQL, a conflict needs no ROLLBACK unless it took a BEGIN or a write.
        if self._state is State.FAILED and self._lost is None:
            self._state = State.IDLE
        try:
            for query in self.start(_KEYWORDS.get(tuple(effects))):
                rows = await self._send(query.text)
                query.value = rows and rows[0][0]
        finally:
            if self.local:
                # Only the text itself names savepoints and functions.
                self.local.statement = None if effects == [Effect.NONE] else text

    async def _ask(self) -> object:
        with self._alone():
            return (await self._send(self.question))[0][0]

    async def _guarded(self, effects: list[Effect], call: Callable[[], Any], text: object) -> Any:
        try:
            await self._guard.before(effects, text)
        except Exception:
            if effects == [Effect.COMMIT]:
                # The guard has rolled back instead.
                self._reset()
            raise
        try:
            return await self._followed(effects, call)
        except Exception as error:
            if current_xid() and mysql_number(error) == _READ_ONLY:
                raise refusal(self) from error
            raise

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
            # The driver has read only the first result of a text.
            if effect is Effect.WRITE and (len(effects) > 1 or self._driver().affected_rows()):
                self._has_changed_rows, self._is_in_doubt = True, False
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
            else:
                self._note_commit()
        elif effect is Effect.LEAVE_SAVEPOINT:
            self._is_in_doubt = self._found is Found.WRITES
        elif effect is not Effect.NONE:
            commits = effect is not Effect.ROLLBACK and self._state != State.FAILED
            if self.local:
                self.local.commits = commits
            if commits:
                self._note_commit()
            self._reset()
            self._has_begun = effect is Effect.BEGIN

    def _note_commit(self) -> None:
        if self.local and self._has_changed_rows:
            self.local.note_written(self.told)
        self._has_changed_rows = False

    def _follow_failure(
        self, effects: list[Effect], error: BaseException, is_automatic: bool
    ) -> None:
        if _CONTROL.issuperset(effects) and Effect.LEAVE_SAVEPOINT not in effects:
            # A commit that fails has rolled back.
            self._reset()
            return
        is_midway = self._has_begun or self._found is Found.WRITES
        lost = self._found if is_midway else None
        # A statement that fails keeps its locks, and one before it in the text may have written.
        for effect in filter(_FOUND.__contains__, effects):
            self._follow(effect, is_automatic)
        self._is_in_doubt = self._found is Found.WRITES
        if is_conflict(error) and self._state is State.OPEN:
            self._reset()
            self._state, self._lost = State.FAILED, lost

    def _is_automatic(self) -> bool:
        driver = self._driver()
        return bool(self._is_connected(driver) and driver.get_autocommit())

    def _reset(self) -> None:
        self._state, self._found = State.IDLE, Found.NOTHING
        self._has_begun = self._is_local = self._has_changed_rows = self._is_in_doubt = False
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

    async def _send(self, text: str) -> Sequence[Any]:
        """Returns the rows."""
        driver = self._driver()
        await _result_of(lambda: self._class.query(driver, text.encode()))
        # Only mysqlclient leaves the rows unread.
        if not hasattr(driver, "store_result"):
            return driver._result.rows or ()
        result = driver.store_result()
        return result.fetch_row(0) if result else ()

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


def finish(steps: Coroutine[Any, Any, Any]) -> Any:
    try:
        steps.send(None)
    except StopIteration as finished:
        return finished.value
    raise AssertionError("a synchronous driver never suspends")
