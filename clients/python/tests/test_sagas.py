import asyncio

import pytest
from action_support import Recorder
from support import RECEIVER, ended, relay, unique

import accede
from accede import ActionError, Step

pytestmark = pytest.mark.usefixtures("receiver")


def step_of(run=lambda call, value: value, **options):
    return Recorder(run, confirms=False, **options)


@pytest.mark.parametrize("is_async", [False, True], ids=["sync", "async"])
def test_saga_returns_its_results_by_name_and_commits(is_async):
    recorder = step_of(is_async=is_async)
    action, name = recorder.action, recorder.action.name
    first = action.step({"n": 1})
    steps = [
        first,
        Step(f"{RECEIVER}/accede", name, 2, label="other", after=[]),
        action.step(label="last", after=[f"{name}#other", first]),
    ]
    run = accede.run_saga_async if is_async else accede.run_saga
    results = asyncio.run(run("trip", steps)) if is_async else run("trip", steps)
    earlier = {name: {"n": 1}, f"{name}#other": 2}
    assert results == {**earlier, f"{name}#last": None}
    last = recorder.events[-1][2]
    assert (last.results, ended(last.xid)[0]) == (earlier, "COMMITTED")


def test_bad_plan_is_refused_and_runs_nothing():
    recorder = step_of()
    step = recorder.action.step
    for steps, reason in [
        (lambda: [step(attempts=0)], "at least one attempt"),
        (lambda: [step({1})], "JSON does not keep"),
        (lambda: [Recorder().action.step()], "has a confirm"),
        (lambda: [step(), Step("http://127.0.0.1:9", unique())], "saga_callbacks"),
    ]:
        with pytest.raises(ActionError, match=reason):
            accede.run_saga("trip", steps())
    assert recorder.events == []


def test_silence_is_an_unknown_outcome(monkeypatch):
    monkeypatch.setattr(accede._actions.saga, "_GRACE_SECONDS", 0)
    with (
        relay(lambda method, forward: None if method == "StartSaga" else forward()) as silent,
        pytest.raises(accede.OutcomeUnknownError),
    ):
        accede.run_saga("trip", [step_of().action.step()], timeout=0.5, coordinator=silent)
