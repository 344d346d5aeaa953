import os

SECRET_KEY = "for tests"
ROOT_URLCONF = "shop.views"
STATIC_URL = "static/"
INSTALLED_APPS = ["accede.django", "django.contrib.contenttypes", "django.contrib.auth", "shop"]
MIDDLEWARE = ["accede.django.XidMiddleware", "django.middleware.csrf.CsrfViewMiddleware"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "127.0.0.1",
        "PORT": os.environ["SHOP_PORT"],
        "USER": "postgres",
        "NAME": os.environ["SHOP_NAME"],
        "ATOMIC_REQUESTS": True,
        "OPTIONS": {"options": "-c accede.xid=required"},
    }
}
if os.environ.get("SHOP_ENGINE") == "mysql":
    DATABASES["default"] |= {"ENGINE": "django.db.backends.mysql", "USER": "root", "OPTIONS": {}}
ACCEDE_TEST_MODE = os.environ.get("SHOP_MODE")
TEST_RUNNER = "accede.django.testing.Runner"
