"""Marks the work of task workers, test runners and the like as a `job`.

These have no place for a middleware, so importing the package is enough.
"""

import functools
import inspect
from typing import Any

from ._context.scope import OUTSIDE, entered
from ._context.unmarked import note_worker
from ._imports import when_imported
from ._transactions.blocks import as_job, job, local_functions


@when_imported("multiprocessing.process")
@when_imported("billiard.process")
def _hook_processes(module: Any) -> None:
    plain_start = module.BaseProcess.start

    @functools.wraps(plain_start)
    def start(worker: Any) -> None:
        note_worker(worker)
        # A pool forks in whichever call needs a worker first, whose context the worker would keep
        # for the work of all other callers.
        with entered(OUTSIDE):
            plain_start(worker)

    module.BaseProcess.start = start


@when_imported("unittest.suite")
def _hook_unittest(module: Any) -> None:
    """This also covers the workers of Django's `test --parallel`."""
    module.TestSuite.run = as_job(module.TestSuite.run)


@when_imported("unittest.loader")
def _hook_unittest_loader(module: Any) -> None:
    """An IsolatedAsyncioTestCase runs in the context in which it was created."""
    module.TestLoader.loadTestsFromTestCase = as_job(module.TestLoader.loadTestsFromTestCase)


@when_imported("django.test.runner")
def _hook_django_tests(module: Any) -> None:
    """A script may create and drop the test databases without `manage.py`."""
    module.DiscoverRunner.run_tests = as_job(module.DiscoverRunner.run_tests)


@when_imported("flask.cli")
def _hook_flask_commands(module: Any) -> None:
    """Not `main`, which is already running when `flask` imports the application."""
    command, context = module.click.Command, module.click.Context

    def marked(method: Any) -> Any:
        @functools.wraps(method)
        def run(*args: Any, **kwargs: Any) -> Any:
            own = next((it for it in args if isinstance(it, context)), None)
            is_of_flask = own and own.find_object(module.ScriptInfo)
            return (as_job(method) if is_of_flask else method)(*args, **kwargs)

        return run

    command.invoke = marked(command.invoke)
    # This runs the application's teardown functions.
    context.__exit__ = marked(context.__exit__)


@when_imported("celery.worker.worker")
def _hook_celery_main_thread(module: Any) -> None:
    module.WorkController.start = as_job(module.WorkController.start)


@when_imported("celery.concurrency.prefork")
def _hook_celery_processes(module: Any) -> None:
    """These send the signals for the start and the end of a worker's process."""
    module.process_initializer = as_job(module.process_initializer)
    module.process_destructor = as_job(module.process_destructor)


@when_imported("celery.beat")
def _hook_celery_beat(module: Any) -> None:
    module.Service.start = as_job(module.Service.start)


@when_imported("celery.app.task")
def _hook_celery_tracers(module: Any) -> None:
    """In every pool, the tracer runs a task with its signals, its handlers and its backend."""

    def get(task: Any) -> Any:
        tracer = vars(task).get("__trace__")
        return tracer and as_job(tracer)

    def put(task: Any, tracer: Any) -> None:
        vars(task)["__trace__"] = tracer

    # Not `build_tracer`, which other modules may have imported by now.
    module.Task.__trace__ = property(get, put)


@when_imported("celery.concurrency.base")
def _hook_celery_callbacks(module: Any) -> None:
    """A pool's own threads report a task's start and its failure."""
    plain_apply = module.BasePool.apply_async

    @functools.wraps(plain_apply)
    def apply_async(*args: Any, **options: Any) -> Any:
        callbacks = {name: it for name, it in options.items() if name.endswith("callback") and it}
        return plain_apply(*args, **options | {name: as_job(it) for name, it in callbacks.items()})

    module.BasePool.apply_async = apply_async


@when_imported("celery.worker.request")
def _hook_celery_revocations(module: Any) -> None:
    """The timer's thread records that a delayed task has expired or was revoked."""
    module.Request.revoked = as_job(module.Request.revoked)


@when_imported("celery.app.base")
def _hook_celery_decorator(module: Any) -> None:
    """Directly below `@app.task`, `local` is only meant for the worker.

    If it stepped out of a caller's transaction, the task's writes would survive a rollback.
    """
    plain_task = module.Celery._task_from_fun
    # Celery may register a task twice, and warns if it gets another function the second time.
    job_of = functools.cache(lambda fun: job(fun.__wrapped__))

    @functools.wraps(plain_task)
    def task_from_fun(app: Any, fun: Any, *args: Any, **kwargs: Any) -> Any:
        if inspect.isfunction(fun) and fun in local_functions:
            fun = job_of(fun)
        return plain_task(app, fun, *args, **kwargs)

    module.Celery._task_from_fun = task_from_fun
