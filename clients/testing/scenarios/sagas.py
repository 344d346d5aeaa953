"""Sagas: steps that the coordinator runs, and cancels in reverse order."""

from provider import Event
from vocabulary import FAIL, REQUESTED, book, catch, saga, same, scenario, transaction
from world import World

_STEP_FAILED = "RolledBackError:STEP_FAILED"


@scenario
def a_saga_passes_its_results_on_and_commits(world: World) -> None:
    world.provider.reactions["run"] = lambda event: f"{event.input} 1"
    plan = saga(book("car"), book("room", after=[]), book("mail", after=["book#room", "book#car"]))
    same(world.run(plan), ["car 1", "room 1", "mail 1"])
    same(world.provider.events[-1].results, {"book#car": "car 1", "book#room": "room 1"})
    same(world.ending(), "COMMITTED")


@scenario
def a_refused_step_cancels_the_saga_in_reverse_order(world: World) -> None:
    world.provider.reactions["run"] = lambda event: 410 if event.input == "mail" else "done"
    same(world.run(saga(book("car"), book("room"), book("mail"))), [_STEP_FAILED])
    world.ending()
    same(world.provider.cancels(), [("mail", None), ("room", "done"), ("car", "done")])


@scenario
def a_failing_step_is_canceled_after_its_attempts_or_retried_forward(world: World) -> None:
    def fail_once(event: Event) -> str | int:
        return "done" if event in world.provider.events else 500

    world.provider.reactions["run"] = fail_once
    same(world.run(saga(book("car", attempts=1))), [_STEP_FAILED])
    world.ending()
    same(world.run(saga(book("car", forward=True))), ["done"])
    same(world.provider.handlers(), ["run", "cancel", "run", "run"])


@scenario
def a_saga_inside_a_transaction_follows_its_decision(world: World) -> None:
    same(world.run(transaction(saga(book("car")), FAIL)), ["done", "failed"])
    world.ending()
    same(world.provider.handlers(), ["run", "cancel"])


@scenario
def a_failed_saga_prevents_the_commit_even_if_its_error_is_caught(world: World) -> None:
    same(world.run(transaction(catch(saga()))), ["ActionError", REQUESTED])
    world.provider.reactions["run"] = lambda event: 410
    same(world.run(transaction(catch(saga(book("car")))))[0], _STEP_FAILED)
    same(world.ending(), "ROLLED_BACK")


@scenario
def a_bad_plan_runs_nothing(world: World) -> None:
    for plan in (
        saga(),
        saga(book("car"), book("car")),
        saga(book("car", after=["book#room"]), book("room")),
    ):
        same((plan, world.run(plan)), (plan, ["ActionError"]))
    same(world.provider.events, [])


@scenario
def a_lost_response_does_not_repeat_the_saga(world: World) -> None:
    world.network.lose_next_response("Transactions/StartSaga")
    same((world.run(saga(book("car"))), world.provider.handlers()), (["done"], ["run"]))
