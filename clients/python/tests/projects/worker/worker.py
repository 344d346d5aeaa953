"""worker.py django|sqlalchemy POOL: a Celery worker that sends itself tasks, and has no marks.

With Django, the package is imported after Celery, and with SQLAlchemy before it.
"""

import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

stack, pool = sys.argv[1:]
if stack == "sqlalchemy":
    import accede

from celery import Celery, Task, signals  # noqa: E402
from celery.worker import WorkController, consumer  # noqa: E402, F401
from celery.worker.request import Request  # noqa: E402

import accede  # noqa: E402

INSERT = "INSERT INTO customer (email) VALUES (%s) ON CONFLICT DO NOTHING"
app = Celery(broker="memory://")
app.conf.broker_transport_options = {"polling_interval": 0.05}

if stack == "django":
    import django
    from django.conf import settings
    from django.core.management import execute_from_command_line
    from django.db import connection

    settings.configure(
        INSTALLED_APPS=["accede.django", "django_celery_results", "django_celery_beat"],
        DATABASES={"default": json.loads(os.environ["DATABASE"])},
    )
    django.setup()
    app.conf.update(result_backend="django-db", beat_scheduler="django", beat_sync_every=1)

    def execute(email):
        try:
            connection.cursor().execute(INSERT, [email])
        finally:
            connection.close()
else:
    import sqlalchemy as sa

    import accede.sqlalchemy

    engine = accede.sqlalchemy.install(sa.create_engine(os.environ["URL"], poolclass=sa.NullPool))

    def execute(email):
        with engine.begin() as db:
            db.exec_driver_sql(INSERT, (email,))


def write(name):
    execute(os.environ["PREFIX"] + name)


def begin():
    with accede.transaction("test"):
        pass


class RecordingRequest(Request):
    def on_failure(self, *args, **kwargs):
        write("request failed")
        return super().on_failure(*args, **kwargs)


class Recording(Task):
    Request = RecordingRequest

    def on_failure(self, *error):
        write("on_failure")


@app.task(name="order")
def order():
    with suppress(ZeroDivisionError), accede.transaction("test"), ThreadPoolExecutor(1) as thread:
        write("undone")
        if thread.submit(write, "thread").exception():
            accede.local(write)("thread refused")
        raise ZeroDivisionError
    write("task")


@app.task(name="fail", base=Recording)
def fail():
    raise ZeroDivisionError


signals.task_postrun.connect(lambda task, **_: write(f"after {task.name}"), weak=False)
signals.worker_shutdown.connect(lambda **_: write("shutdown"), weak=False)

if pool == "migrate":
    begin()
    execute_from_command_line(["manage.py", "migrate", "--verbosity=0", "--skip-checks"])
elif pool == "beat":
    app.conf.beat_schedule = {os.environ["PREFIX"]: {"task": "order", "schedule": 0.1}}
    begin()
    app.start(["--quiet", "beat"])
else:
    for task in (order, fail):
        task.apply_async(task_id=os.environ["PREFIX"] + task.name)
    app.worker_main(["--quiet", "worker", f"--pool={pool}", "--concurrency=1", "--without-mingle"])
