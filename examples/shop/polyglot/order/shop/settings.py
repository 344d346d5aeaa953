import os

from psycopg.conninfo import conninfo_to_dict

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
    _connection = conninfo_to_dict(os.environ.get("ORDER_DATABASE_URL", ""))
    DATABASES = {
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": _connection.pop("dbname", "shop_order"),
            "OPTIONS": _connection,
            "CONN_MAX_AGE": None,
            # Replaces a connection that was lost when the proxy restarted.
            "CONN_HEALTH_CHECKS": True,
        }
    }
