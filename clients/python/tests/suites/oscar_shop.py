"""django-oscar as its tutorial sets it up, with the settings of this package's README."""

import os

import django
import oscar
import oscar.defaults
from django.apps import apps
from django.conf import settings
from django.urls import include, path
from psycopg.conninfo import conninfo_to_dict

SCHEMA = "oscar"
address = conninfo_to_dict(os.environ["ACCEDE_TEST_HELD_URL"])
settings.configure(
    **{name: value for name, value in vars(oscar.defaults).items() if name.isupper()},
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": address.pop("dbname"),
            "OPTIONS": {**address, "options": f"-c search_path={SCHEMA}"},
        }
    },
    EMAIL_BACKEND="django.core.mail.backends.dummy.EmailBackend",
    HAYSTACK_CONNECTIONS={"default": {"ENGINE": "haystack.backends.simple_backend.SimpleEngine"}},
    INSTALLED_APPS=[*oscar.INSTALLED_APPS, "sorl.thumbnail", "accede.django"],
    LOGGING_CONFIG=None,
    MEDIA_ROOT=os.environ["ACCEDE_TEST_WORK"] + "/oscar-media",
    MEDIA_URL="/media/",
    MIDDLEWARE=[
        "accede.django.XidMiddleware",
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
        "oscar.apps.basket.middleware.BasketMiddleware",
    ],
    ROOT_URLCONF=__name__,
    SECRET_KEY="tests",
    SITE_ID=1,
    STATIC_URL="/static/",
    TEMPLATES=[
        {
            "BACKEND": "django.template.backends.django.DjangoTemplates",
            "APP_DIRS": True,
            "OPTIONS": {
                "context_processors": [
                    "django.template.context_processors.request",
                    "django.contrib.auth.context_processors.auth",
                    "django.contrib.messages.context_processors.messages",
                    "oscar.apps.search.context_processors.search_form",
                    "oscar.apps.checkout.context_processors.checkout",
                    "oscar.core.context_processors.metadata",
                ]
            },
        }
    ],
)
django.setup()

urlpatterns = [path("", include(apps.get_app_config("oscar").urls[0]))]
