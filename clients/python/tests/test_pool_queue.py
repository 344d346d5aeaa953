"""The events that the gates of all packages replay."""

import re
from pathlib import Path

import pytest

from accede._context.scope import Scope
from accede._databases.pools.queue import Checkout, PoolQueue

EVENTS = (Path(__file__).parents[2] / "testing/gate-events.txt").read_text()
CASES = re.findall(r"^pool (\d+): (.*)\n((?:.+\n)+)", EVENTS, re.MULTILINE)


def numbers(text):
    ranges = re.findall(r"(\d+)(?:-(\d+))?", text)
    return [it for first, last in ranges for it in range(int(first), int(last or first) + 1)]


def xid_of(number):
    return f"{number:016x}"


class Replay:
    def __init__(self, size):
        self.now_ms, self.scopes, self.waiting, self.in_use = 0, {}, [], []
        self.queue = PoolQueue(lambda: size, lambda: self.now_ms / 1000)

    def play(self, verb, arguments):
        """Returns the transactions that pass."""
        if verb == "pause":
            self.now_ms += arguments[0]
        elif verb == "calm":
            for _ in range(arguments[0]):
                self.answer([], is_contended=False)
        elif verb == "contended":
            self.answer(arguments, is_contended=True)
        else:
            for number in arguments:
                self.change(verb, xid_of(number))
        passed = [it for it in self.waiting if it.passed.done()]
        self.waiting = [it for it in self.waiting if it not in passed]
        self.in_use += passed
        return sorted(int(it.xid, 16) for it in passed)

    def answer(self, holders, is_contended):
        self.now_ms += 25
        self.queue.follow_advice([xid_of(it) for it in holders], is_contended)
        self.queue.advance()

    def change(self, verb, xid):
        scope = self.scopes.setdefault(xid, Scope(xid, request="POST /" if verb == "call" else ""))
        if verb == "end":
            self.queue.end_scope(scope)
        elif verb == "return":
            checkout = next(it for it in self.in_use if it.xid == xid)
            self.in_use.remove(checkout)
            self.queue.remove(checkout)
        else:
            assert verb in ("enter", "call")
            self.waiting.append(checkout := Checkout(xid, scope))
            self.queue.add(checkout)
        self.queue.advance()


@pytest.mark.parametrize(("size", "title", "events"), CASES, ids=[it[1] for it in CASES])
def test_the_shared_events(size, title, events):
    replay = Replay(int(size))
    for line in events.splitlines():
        event, expected = line.split("=>")
        assert replay.play(event.split()[0], numbers(event)) == numbers(expected), line
