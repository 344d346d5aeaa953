"""Runs an Alembic migration through a hooked engine."""

import os
import sys
from pathlib import Path

from alembic import command
from alembic.config import Config

ENVIRONMENT = """
import sqlalchemy as sa, accede.sqlalchemy
from alembic import context

engine = accede.sqlalchemy.install(sa.create_engine(context.config.attributes["url"]))
with engine.connect() as connection:
    context.configure(connection=connection)
    with context.begin_transaction():
        context.run_migrations()
"""
MIGRATION = """
import sqlalchemy as sa
from alembic import op

revision, down_revision = "1", None

def upgrade():
    table = op.create_table("migrated", sa.Column("id", sa.Integer, primary_key=True))
    op.bulk_insert(table, [{"id": 1}])
    with op.get_context().autocommit_block():
        op.create_index("by_id", "migrated", ["id"])

def downgrade():
    op.drop_table("migrated")
"""

folder = Path(sys.argv[1])
(folder / "versions").mkdir()
(folder / "env.py").write_text(ENVIRONMENT)
(folder / "versions/first.py").write_text(MIGRATION)
for url in sys.argv[2:]:
    config = Config(attributes={"url": url})
    config.set_main_option("script_location", os.fspath(folder))
    command.upgrade(config, "head")
    command.downgrade(config, "base")
