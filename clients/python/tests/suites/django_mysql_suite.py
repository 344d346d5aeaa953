"""Makes Django's own tests a test of the undo on MySQL, as django_suite.py does on PostgreSQL."""

import differences
import pymysql
from django_suite import GlobalTransactions
from django_suite import Runner as PostgresRunner
from support import MYSQL_DIRECT_URL, mysql_login

TABLES = (
    "SELECT table_name FROM information_schema.tables WHERE table_schema = database() "
    "AND table_type = 'BASE TABLE' AND table_name NOT REGEXP '^(accede_|undo_log)'"
)


class Undo(GlobalTransactions):
    def __init__(self):
        super().__init__()
        self._cursor = pymysql.connect(**mysql_login(MYSQL_DIRECT_URL), autocommit=True).cursor()
        self._cursor.execute(TABLES)
        self._checksums = "CHECKSUM TABLE " + ", ".join(f"`{name}`" for (name,) in self._cursor)

    def rows(self):
        self._cursor.execute(self._checksums)
        return self._cursor.fetchall()

    def before_rollback(self):
        records = self._cursor.execute("SELECT 1 FROM undo_log WHERE log_status = 0")
        self.counts.update(with_changed_rows=int(bool(self.changed_tables())), branches=records)


class Runner(PostgresRunner):
    listed = differences.DJANGO_MYSQL

    def undo(self):
        return Undo()
