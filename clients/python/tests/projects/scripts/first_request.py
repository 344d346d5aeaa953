"""Django's middleware before ours, in the first request that brings its process an XID."""

import django
from django.conf import settings
from django.http import HttpResponse
from django.test import Client
from writing import write

import accede

urlpatterns = []


def outer(_):
    return lambda _: HttpResponse(str(write()))


settings.configure(
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF=__name__,
    INSTALLED_APPS=["accede.django"],
    MIDDLEWARE=[f"{__name__}.outer", "accede.django.XidMiddleware"],
)
django.setup()

assert Client().post("/").content == b"True"
for headers in ({"x-accede-context": "none"}, {"x-accede-xid": "01c4095368400000"}):
    assert Client().post("/", headers=headers).content == b"False"
    assert accede.job(Client().post)("/", headers=headers).content == b"False"
