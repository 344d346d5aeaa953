"""A project that has only the manual's recipe, and Django's own test runner."""

import json
import os

SECRET_KEY = "for tests"
INSTALLED_APPS = ["django.contrib.contenttypes", "notes", "accede.django"]
MIDDLEWARE = ["accede.django.XidMiddleware"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {"default": json.loads(os.environ["DATABASE"])}
