"""The settings for Django's own tests. Their tables go into a database of the harness."""

import os

from support import HELD_URL, MYSQL_URL, OTHER_DIRECT_URL, PROXY_URL, django_database

url, TEST_RUNNER = {
    "at": (PROXY_URL, "django_suite.Runner"),
    "plain": (OTHER_DIRECT_URL, "django_held_suite.PlainRunner"),
    "held": (HELD_URL, "django_held_suite.Runner"),
    "mysql": (MYSQL_URL, "django_mysql_suite.Runner"),
}[os.environ["SUITE_MODE"]]
default = django_database(url)
DATABASES = {
    "default": {**default, "TEST": {"NAME": default["NAME"]}},
    "other": {"ENGINE": "django.db.backends.sqlite3"},
}
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
SECRET_KEY = "tests"
USE_TZ = False
