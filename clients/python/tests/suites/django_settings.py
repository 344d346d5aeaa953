"""The settings for Django's own tests. Their tables go into the database that the proxy serves."""

from support import PROXY_URL, django_database

default = django_database(PROXY_URL)
DATABASES = {
    "default": {**default, "TEST": {"NAME": default["NAME"]}},
    "other": {"ENGINE": "django.db.backends.sqlite3"},
}
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
SECRET_KEY = "tests"
TEST_RUNNER = "django_suite.Runner"
USE_TZ = False
