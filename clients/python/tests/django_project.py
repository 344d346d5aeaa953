"""A Django project in one file. Importing it configures Django."""

import os

import django
import pymysql
from django.conf import settings
from django.core.handlers.asgi import ASGIHandler
from django.core.handlers.wsgi import WSGIHandler
from django.db import connections, models, transaction
from django.http import HttpResponse, StreamingHttpResponse
from django.test import override_settings
from django.urls import path
from support import (
    DIRECT_URL,
    HELD_URL,
    MARIADB_URL,
    MYSQL_URL,
    PLAIN_WRITE,
    PROXY_URL,
    REQUIRED,
    django_database,
)

import accede

if os.environ.get("MYSQL_DRIVER") == "pymysql":
    pymysql.install_as_MySQLdb()
settings.configure(
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="for tests",
    INSTALLED_APPS=["accede.django", "django.contrib.sessions"],
    MIDDLEWARE=["accede.django.XidMiddleware"],
    DATABASES={
        "default": django_database(
            PROXY_URL, options=REQUIRED, pool={"min_size": 2, "max_size": 2}
        ),
        "second": django_database(PROXY_URL, options=REQUIRED, server_side_binding=True),
        "held": django_database(
            HELD_URL, options=REQUIRED, server_side_binding=True, prepare_threshold=0
        ),
        "direct": django_database(DIRECT_URL),
        "mariadb": django_database(MARIADB_URL),
        "mysql": {**django_database(MYSQL_URL), "CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True},
        "sqlite": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
    },
)
django.setup()


class Customer(models.Model):
    email = models.TextField()

    class Meta:
        app_label, db_table = "shop", "customer"


def create(email, using="default"):
    if accede.current_xid():
        Customer.objects.using(using).create(email=email)
        return
    with transaction.atomic(using), connections[using].cursor() as cursor:
        cursor.execute(PLAIN_WRITE)
        Customer.objects.using(using).create(email=email)


def xid_stream():
    """Yields the XID of its caller, and then that of whoever consumes it."""
    first = accede.current_xid()
    return (f"{first} {accede.current_xid()}".encode() for _ in range(1))


def xid_view(request):
    async def in_async(chunks):
        for chunk in chunks:
            yield chunk

    chunks = xid_stream()
    return StreamingHttpResponse(in_async(chunks) if hasattr(request, "scope") else chunks)


def create_view(request, email):
    create(email)
    return HttpResponse()


async def async_view(request, email):
    async def body():
        await Customer.objects.acreate(email=f"{email}body")
        yield b""

    await Customer.objects.acreate(email=f"{email}view")
    return StreamingHttpResponse(body())


def login_view(request):
    request.session["user"] = "ann"
    return HttpResponse()


def scripted_view(request, name):
    return SCRIPTS[name]()


SCRIPTS = {}
"""Tests add functions that return a response."""

urlpatterns = [
    path("login", login_view),
    path("scripted/<name>", scripted_view),
    path("xid", xid_view),
    path("create/<email>", create_view),
    path("async/<email>", async_view),
]


def wsgi_app(**changes):
    with override_settings(**changes):
        return WSGIHandler()


def asgi_app(**changes):
    with override_settings(**changes):
        return ASGIHandler()
