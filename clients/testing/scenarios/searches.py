"""What follows a read of a row that is then undone. These need AT mode."""

from vocabulary import atomic, catch, same, scenario
from world import Step, World


def _read_before_a_rollback(world: World) -> Step:
    """Counts an undecided entry, lets its writer roll back, and writes another entry."""
    xid = world.begin()
    same(world.call(xid, ["write", "undone"]).status, 200)
    rollback = world.meanwhile(lambda: world.roll_back(xid))
    return atomic(["count", "undone"], rollback, ["write", "a"])


@scenario
def a_post_cannot_write_after_reading_an_undone_row(world: World) -> None:
    same(world.run(catch(_read_before_a_rollback(world))), ["1", "40001"])
    same(world.entries(), set())


@scenario
def a_get_can_still_write_other_rows(world: World) -> None:
    same(world.get({}, _read_before_a_rollback(world)).result(), ["1"])
    same(world.entries(), {"a"})
