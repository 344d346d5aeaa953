"""What a local transaction's statements show, for when the database cannot be asked.

The texts are only kept, and are read if a question comes up, so a statement pays next to nothing.
"""

import weakref
from collections import deque
from collections.abc import Callable

from .sql_text import begins_with_write, commits, may_write, savepoint_commands

_MAX_STATEMENTS = 64
_MAX_TEXT_LENGTH = 16_384


class _Moment:
    """A point in a local transaction, which a rollback to an earlier savepoint takes back."""

    def __init__(self) -> None:
        self._later_savepoints: list[str] = []

    def outlasts(self, statement: object) -> bool:
        later = self._later_savepoints
        for command, name in savepoint_commands(statement):
            if command == "savepoint":
                later.append(name)
                continue
            while later and later[-1] != name:
                later.pop()
            if command == "rollback" and not later:
                return False
            if command == "release" and later:
                later.pop()
        return True


class _Follower(_Moment):
    def __init__(self, on_commit: Callable[[], object], on_loss: Callable[[], object]) -> None:
        super().__init__()
        # Nothing else tells of a connection that is closed or dropped in a transaction.
        self._on_commit, self._on_loss = on_commit, weakref.finalize(self, on_loss)

    def end(self, committed: bool) -> None:
        if not committed:
            self._on_loss()
        elif self._on_loss.detach():
            self._on_commit()


class History:
    def __init__(self) -> None:
        self._recent: deque[object] = deque(maxlen=_MAX_STATEMENTS)
        self._followers: list[_Follower] = []

    @property
    def is_followed(self) -> bool:
        return bool(self._followers)

    def add(self, statement: object) -> None:
        """Takes a statement that has succeeded."""
        if isinstance(statement, (str, bytes)):
            statement = statement[:_MAX_TEXT_LENGTH]
        self._recent.append(statement)
        if self._followers and commits(statement):
            self.end(committed=True)
        for follower in list(self._followers):
            if not follower.outlasts(statement):
                self._followers.remove(follower)
                follower.end(committed=False)

    def may_have_written(self) -> bool:
        recent = list(self._recent)
        return len(recent) == _MAX_STATEMENTS or any(map(may_write, recent))

    def has_write(self) -> bool:
        """Whether it has an obvious write that no savepoint has taken back."""
        write = None
        for statement in list(self._recent):
            if write and not write.outlasts(statement):
                write = None
            if not write and begins_with_write(statement):
                write = _Moment()
        return write is not None

    def follow(self, on_commit: Callable[[], object], on_loss: Callable[[], object]) -> None:
        """Calls one of the functions when it is known whether the work up to here is kept."""
        self._followers.append(_Follower(on_commit, on_loss))

    def end(self, committed: bool) -> None:
        while self._followers:
            self._followers.pop(0).end(committed)
