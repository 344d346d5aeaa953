"""Django's `migrate` through a connection that requires an XID."""

import os
import subprocess
import sys
from uuid import uuid4

import psycopg
from psycopg.conninfo import conninfo_to_dict
from support import HELD_URL


def test_migrate_marks_itself_as_local_at_the_level(tmp_path):
    schema, options = f"migrated_{uuid4().hex}", conninfo_to_dict(HELD_URL)
    name = options.pop("dbname")
    options["options"] = f"-c accede.xid=required -c search_path={schema}"
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": name, "OPTIONS": options}
    (tmp_path / "own.py").write_text(
        "INSTALLED_APPS = ['django.contrib.contenttypes', 'accede.django']\n"
        f"DATABASES = {{'default': {database}}}"
    )
    command = [sys.executable, "-m", "django", "migrate", "--settings", "own", "--skip-checks"]
    with psycopg.connect(HELD_URL, autocommit=True) as connection:
        connection.execute(f"CREATE SCHEMA {schema}")
        try:
            environment = {**os.environ, "ACCEDE_SAFETY": "1"}
            subprocess.run(command, cwd=tmp_path, env=environment, check=True)
            assert connection.execute(f"SELECT FROM {schema}.django_migrations").rowcount > 0
        finally:
            connection.execute(f"DROP SCHEMA {schema} CASCADE")
