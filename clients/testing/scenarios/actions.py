"""Actions: what the provider sees for each way in which a transaction can end."""

from provider import Event
from vocabulary import (
    FAIL,
    REQUESTED,
    A,
    call,
    catch,
    conflict_once,
    local,
    retry,
    same,
    scenario,
    transaction,
)
from world import World

PAY, HURRY = ["act", "pay", 1], ["act", "hurry", 1]


def ends(world: World, ending: str, handlers: str) -> None:
    same((world.ending(), world.provider.handlers()), (ending, handlers.split()))
    world.provider.events.clear()


@scenario
def a_commit_confirms_with_the_same_key_input_and_result(world: World) -> None:
    value = {"z": [1, 0.1 + 0.2, None], "a": "\0\u4e16\U0001f600"}
    same(world.run(transaction(["act", "pay", value])), ["done"])
    world.ending()
    run, confirm = world.provider.events
    same((run.input, confirm), (value, Event("confirm", run.key, value, "done", {})))


@scenario
def a_commit_calls_nothing_without_a_confirm(world: World) -> None:
    same(world.run(transaction(["act", "book", 1])), ["done"])
    ends(world, "COMMITTED", "run")


@scenario
def a_rollback_cancels_in_reverse_order_and_undoes_the_rows(world: World) -> None:
    world.run(transaction(PAY, A, ["act", "book", 2], ["act", "pay", 3], FAIL))
    world.ending()
    same(world.provider.cancels(), [(3, "done"), (2, "done"), (1, "done")])
    same(len({event.key for event in world.provider.events}), 3)
    same(world.entries(), set())


@scenario
def a_failed_run_is_canceled_even_if_its_error_is_caught(world: World) -> None:
    world.provider.reactions["run"] = lambda event: 500
    caught, error = world.run(transaction(catch(PAY)))
    same((caught, error.partition(":")[0]), ("failed", "RolledBackError"))
    world.ending()
    same(world.provider.cancels(), [(1, None)])


@scenario
def input_and_result_arrive_up_to_their_limits(world: World) -> None:
    world.provider.reactions["run"] = lambda event: "y" * 16_382
    world.run(transaction(["act", "pay", "x" * 65_534]))
    world.ending()
    confirm = world.provider.events[1]
    same((len(confirm.input), len(confirm.result or "")), (65_534, 16_382))


@scenario
def input_or_result_beyond_its_limit_rolls_back(world: World) -> None:
    same(world.run(transaction(catch(["act", "pay", "x" * 65_535]))), ["ActionError", REQUESTED])
    ends(world, "ROLLED_BACK", "")
    world.provider.reactions["run"] = lambda event: "y" * 16_383
    same(world.run(transaction(PAY)), ["ActionError"])
    ends(world, "ROLLED_BACK", "run cancel")


@scenario
def an_action_outside_a_transaction_does_not_run(world: World) -> None:
    for step in (PAY, transaction(local(PAY))):
        same((world.send([step]).status, world.provider.events), (500, []))


@scenario
def an_action_that_the_coordinator_refuses_does_not_run(world: World) -> None:
    world.network.refuse("Actions/Add")
    same(world.run(transaction(catch(PAY))), ["ActionError", REQUESTED])
    ends(world, "ROLLED_BACK", "")


@scenario
def lost_responses_add_the_action_once(world: World) -> None:
    world.network.lose_next_response("Actions/Add")
    world.network.lose_next_response("Actions/End")
    same(world.run(transaction(PAY)), ["done"])
    ends(world, "COMMITTED", "run confirm")


@scenario
def a_cancel_does_not_overtake_a_slow_run(world: World) -> None:
    def run(event: Event) -> str:
        del world.provider.reactions["run"]
        world.decide_to_roll_back(event.xid)
        # A whole later rollback, with its cancel, gives this one's time to arrive.
        world.run(transaction(["act", "pay", 2], FAIL))
        world.ending()
        return "slow"

    world.provider.reactions["run"] = run
    same(world.run(transaction(PAY)), ["ActionError"])
    world.ending(world.provider.events[-1].xid)
    same(world.provider.handlers(), ["run", "cancel", "run", "cancel"])


def _outlast_the_cancel(world: World, outcome: str | int) -> list[str]:
    def run(event: Event) -> str | int:
        world.roll_back(event.xid)
        return outcome

    world.provider.reactions["run"] = run
    return world.run(transaction(HURRY))


@scenario
def a_late_run_is_canceled_again(world: World) -> None:
    same(_outlast_the_cancel(world, "late"), ["ActionError"])
    same(world.provider.cancels(), [(1, None), (1, "late")])


@scenario
def a_late_run_that_fails_is_canceled_again(world: World) -> None:
    same(_outlast_the_cancel(world, 500), ["failed"])
    ends(world, "ROLLED_BACK", "cancel run cancel")


@scenario
def a_late_run_whose_end_is_not_reported_is_canceled_again(world: World) -> None:
    world.network.refuse("Actions/End")
    same(_outlast_the_cancel(world, "late"), ["ActionError"])
    same(world.provider.cancels(), [(1, None), (1, "late")])


@scenario
def a_confirm_that_fails_is_retried(world: World) -> None:
    outcomes: list[str | int] = ["done", 500]
    world.provider.reactions["confirm"] = lambda event: outcomes.pop()
    same(world.run(transaction(PAY)), ["done"])
    ends(world, "COMMITTED", "run confirm confirm")


@scenario
def an_action_in_a_called_service_follows_the_decision(world: World) -> None:
    same(world.run(transaction(call(world.own_url, PAY))), [])
    ends(world, "COMMITTED", "run confirm")
    same(world.run(transaction(call(world.own_url, PAY), FAIL)), ["failed"])
    ends(world, "ROLLED_BACK", "run cancel")
    world.provider.reactions["run"] = lambda event: 500
    same(world.run(transaction(call(world.own_url, catch(PAY)))), ["failed"])
    ends(world, "ROLLED_BACK", "run cancel")


@scenario
def retry_does_not_repeat_an_action(world: World) -> None:
    same(world.run(transaction(catch(retry(PAY, conflict_once(world)))))[-1], REQUESTED)
    ends(world, "ROLLED_BACK", "run cancel")


@scenario
def retry_repeats_a_whole_transaction_only_if_its_action_is_canceled(world: World) -> None:
    world.run(retry(transaction(PAY), conflict_once(world)))
    ends(world, "COMMITTED", "run confirm")
    same(world.run(retry(transaction(PAY, conflict_once(world)))), ["done", "done"])
    world.ending(world.provider.events[0].xid)
    world.ending()
    same(sorted(world.provider.handlers()), ["cancel", "confirm", "run", "run"])
