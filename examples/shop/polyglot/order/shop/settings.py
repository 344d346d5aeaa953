import os
from urllib.parse import parse_qsl, urlsplit

import pymysql

pymysql.install_as_MySQLdb()

ENGINES = {"postgres": "django.db.backends.postgresql", "mysql": "django.db.backends.mysql"}
SERVICE = os.environ.get("SHOP_SERVICE", "order")

ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
ROOT_URLCONF = f"shop.{SERVICE}"
# Without DEBUG, Django would only send errors by mail.
LOGGING = {
    "version": 1,
    "handlers": {"stderr": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["stderr"]},
}

# The front has no database, and begins its own transactions.
if SERVICE == "order":
    INSTALLED_APPS = ["accede.django", "shop"]
    MIDDLEWARE = ["accede.django.XidMiddleware"]
    ACCEDE_STRICT = True
    _url = urlsplit(os.environ.get("ORDER_DATABASE_URL", "postgres:///shop_order"))
    DATABASES = {
        "default": {
            "ENGINE": ENGINES[_url.scheme],
            "NAME": _url.path.lstrip("/"),
            "USER": _url.username,
            "HOST": _url.hostname,
            "PORT": _url.port,
            "OPTIONS": dict(parse_qsl(_url.query)),
            "CONN_MAX_AGE": None,
            # Replaces a connection that was lost when the proxy restarted.
            "CONN_HEALTH_CHECKS": True,
        }
    }
