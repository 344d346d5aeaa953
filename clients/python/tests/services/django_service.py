"""The scenarios' service, in Django with ATOMIC_REQUESTS."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import django
import requests
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection, connections, models
from django.db.transaction import atomic, non_atomic_requests, on_commit
from django.http import HttpResponse, JsonResponse, StreamingHttpResponse
from django.urls import path
from django.utils.deprecation import MiddlewareMixin
from psycopg.conninfo import conninfo_to_dict
from steps import (
    ACTIONS,
    ADD,
    BALANCE,
    DATABASE_URL,
    PORT,
    VERIFIER,
    ForgivenError,
    define_actions,
    error_name,
    filler,
    post_plainly,
    redirect_headers,
    report,
    saga_steps,
)
from werkzeug.serving import make_server

import accede.django
import accede.requests

address = conninfo_to_dict(DATABASE_URL)
settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    ROOT_URLCONF=__name__,
    INSTALLED_APPS=["accede.django"],
    MIDDLEWARE=["accede.django.XidMiddleware", f"{__name__}.Forgiving"],
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": address.pop("dbname"),
            "OPTIONS": address,
            "ATOMIC_REQUESTS": True,
        }
    },
)
django.setup()

http = accede.requests.install(requests.Session(), allow=[404])
http.trust_env = False


def balance():
    with connection.cursor() as cursor:
        cursor.execute(BALANCE)
        return cursor.fetchone()[0]


def run_action(call, value):
    return balance() if value == "balance" else report("run", call, value)


actions = define_actions(run_action, report)


class Entry(models.Model):
    id = models.TextField(primary_key=True)

    class Meta:
        app_label, db_table = "scenarios", "entry"


def save(id_):
    Entry.objects.create(id=id_)


def take(request):
    save(request.GET["id"])
    return HttpResponse()


@accede.transaction("order")
def order(request):
    save(request.GET["id"])
    http.post(request.GET["url"], json=[], timeout=60)
    return HttpResponse()


def hook(request):
    save(id_ := request.GET["id"])
    on_commit(lambda: save(f"{id_}-hook"))
    return HttpResponse()


def stream(request):
    def body():
        yield from filler(int(request.GET["bytes"]))
        save(request.GET["id"])
        yield b"done"

    return StreamingHttpResponse(body())


@non_atomic_requests
@accede.transaction("decline")
def decline(request):
    if id_ := request.GET.get("id"):
        save(id_)
    return HttpResponse(status=402)


@non_atomic_requests
def forgiven(request):
    if id_ := request.GET.get("id"):
        save(id_)
    raise ForgivenError


class Forgiving(MiddlewareMixin):
    def process_exception(self, request, error):
        return JsonResponse({"code": 500}) if isinstance(error, ForgivenError) else None


@non_atomic_requests
def run(request):
    steps = Steps(request)
    try:
        steps.run(json.loads(request.GET.get("steps") or request.body))
    except Exception as error:
        return JsonResponse({"notes": steps.notes, "error": error_name(error)}, status=500)
    finally:
        for other in steps.left_open:
            with closing(other), suppress(Exception):
                other.commit()
    return JsonResponse(
        {"notes": steps.notes}, status=steps.status, headers=redirect_headers(steps.status)
    )


class Steps:
    def __init__(self, request):
        self.request, self.notes, self.left_open = request, [], []
        self.status = 200

    def run(self, steps):
        for name, *arguments in steps:
            getattr(self, name)(*arguments)

    @atomic
    def write(self, id_):
        save(id_)

    def add(self, id_, amount):
        with connection.cursor() as cursor:
            cursor.execute(ADD.format(amount="%s", id="%s"), [amount, id_])

    def balance(self):
        self.notes.append(balance())

    def count(self, id_):
        self.notes.append(str(Entry.objects.filter(id=id_).count()))

    def pending(self, id_):
        self.left_open.append(other := connections.create_connection("default"))
        other.set_autocommit(False)
        other.cursor().execute("SELECT add_entry(%s)", [id_])

    @atomic
    def publish(self, id_):
        accede.django.publish("entry.saved", id_)

    def receive(self, id_):
        with atomic():
            if message := accede.django.receive(VERIFIER, "scenarios", self.request):
                save(id_)
        self.notes.append("received" if message else "duplicate")

    def call(self, url, steps, method="POST"):
        given = {"params": {"steps": json.dumps(steps)}} if method == "GET" else {"json": steps}
        response = http.request(method, url, timeout=60, **given)
        if response.status_code != 404:
            response.raise_for_status()

    def put(self, url, steps):
        self.call(url, steps, "PUT")

    def get(self, url, steps):
        self.call(url, steps, "GET")

    def plain(self, url, steps):
        post_plainly(url, steps)

    def atomic(self, steps):
        with atomic():
            self.run(steps)

    def respond(self, status):
        self.status = status

    def after_commit(self, id_):
        accede.after_commit(lambda: save(id_))

    def after_rollback(self, id_):
        accede.after_rollback(lambda: save(id_))

    def outcome(self, xid):
        self.notes.append(accede.outcome(xid).name)

    def roll_back_only(self):
        accede.roll_back_only("asked")

    def safe_to_repeat(self):
        accede.safe_to_repeat()

    def fail(self):
        raise RuntimeError("asked to fail")

    @accede.transaction("scenario", timeout=30)
    def transaction(self, steps):
        self.run(steps)

    @accede.transaction("scenario", timeout=30, retries=2)
    def transaction_with_retries(self, steps):
        self.run(steps)

    def keyed(self, key, request, result, steps):
        @accede.transaction("scenario", timeout=30, key=key, request=request)
        def run():
            self.run(steps)
            return result

        self.notes.append(run())

    def act(self, name, value):
        self.notes.append(actions[name](value))

    def saga(self, plan):
        steps = saga_steps(actions["book"], plan)
        results = accede.run_saga("scenario", steps)
        self.notes += [results[step.name] for step in steps]

    def lock(self, name, options, steps):
        with accede.lock(name, **options) as held:
            self.notes.append(str(held.token))
            self.run(steps)

    def sql(self, statement):
        with atomic(), connection.cursor() as cursor:
            cursor.execute(statement)

    @accede.local
    def local(self, steps):
        self.run(steps)

    def retry(self, steps):
        accede.retry(lambda: self.run(steps))

    def catch(self, steps):
        try:
            self.run(steps)
        except Exception as error:
            self.notes.append(error_name(error))

    def later(self, url, steps):
        def work():
            post_plainly(url, {})
            own, failure = Steps(self.request), {}
            try:
                own.run(steps)
            except Exception as error:
                failure = {"error": error_name(error)}
            connections.close_all()
            post_plainly(url, {"notes": own.notes, **failure})

        threading.Thread(target=accede.carry(work)).start()

    def after_block(self, xid, steps):
        with accede.use_xid(xid):
            carried = accede.carry(self.run)
        in_thread(carried, steps)

    def lose(self, steps):
        in_thread(self.run, steps)


def in_thread(run, steps):
    with ThreadPoolExecutor(1) as thread:
        done = thread.submit(run, steps)
        thread.submit(connections.close_all)
    done.result()


urlpatterns = [
    path(view.__name__, view) for view in (take, order, hook, stream, decline, forgiven, run)
]
urlpatterns.append(path("health", lambda request: HttpResponse()))
urlpatterns.append(path("accede/<name>", ACTIONS.django_view))

if __name__ == "__main__":
    make_server("127.0.0.1", PORT, get_wsgi_application(), threaded=True).serve_forever()
