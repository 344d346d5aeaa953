"""Reads the errors of all drivers, without importing any."""

import re

MYSQL_PACKAGES = ("pymysql", "MySQLdb", "aiomysql", "asyncmy")
# A deadlock, and MariaDB's serialization failure. Both roll the whole local transaction back.
_MYSQL_CONFLICTS = (1213, 1020)
_MYSQL_DRIVER_ERRORS = range(2000, 3000)
_CONFLICTS = ("40001", "40P01")
# A broken connection, a server that shuts down, and an unknown completion.
_IN_DOUBT = ("08", "57P", "40003")
# MySQL's numbers for a server that stops or has killed the session, and a lost connection.
_MYSQL_DISCONNECTIONS = (1053, 1158, 1429, 1927, 2006, 2013, 2055, 4031)
# pg8000 has only these words.
_PG8000_DISCONNECTIONS = ("network error", "connection is closed")
# The proxy uses the same codes for failures that the coordinator knows of.
_NO_COORDINATOR = re.compile(
    r"proxy is stopping|refused \((Unreachable|ShuttingDown|UnknownOutcome)\)"
)


def error_code(error: BaseException | None) -> object:
    """PostgreSQL's SQLSTATE or MySQL's number, also from inside an ORM's error."""
    while error is not None:
        first = error.args[0] if error.args else None
        if code := first if isinstance(first, int) else sqlstate(error):
            return code
        error = error.__cause__
    return None


def mysql_package(value: object) -> str | None:
    """The name of the driver for MySQL that a connection or an error comes from."""
    packages = (base.__module__.partition(".")[0] for base in value.__class__.__mro__)
    return next((package for package in packages if package in MYSQL_PACKAGES), None)


def mysql_number(error: object) -> int | None:
    first = next(iter(getattr(error, "args", ())), None)
    return first if isinstance(first, int) and mysql_package(error) else None


def is_conflict(error: BaseException) -> bool:
    return sqlstate(error) in _CONFLICTS or mysql_number(error) in _MYSQL_CONFLICTS


def is_refused_write(error: BaseException) -> bool:
    return sqlstate(error) in ("0A000", "25006") or mysql_number(error) in (1235, 1792)


def is_outage(error: BaseException) -> bool:
    """Whether a connection is lost, or the proxy is stopping or cannot reach the coordinator."""
    code = mysql_number(error) or sqlstate(error)
    if code in ("40000", 1180):
        return bool(_NO_COORDINATOR.search(str(error)))
    if isinstance(code, int):
        return code in _MYSQL_DISCONNECTIONS
    if code:
        return str(code).startswith(("080", "57P"))
    return isinstance(error, ConnectionError) or str(error) in _PG8000_DISCONNECTIONS


def is_definite(error: BaseException) -> bool:
    """Whether the statement is known to have failed, unlike after a timeout or a disconnection."""
    if number := mysql_number(error):
        return number not in _MYSQL_DRIVER_ERRORS
    if code := sqlstate(error):
        return not str(code).startswith(_IN_DOUBT)
    # These are how drivers refuse a statement's parameters.
    return isinstance(error, (TypeError, ValueError)) or type(error).__name__ == "ProgrammingError"


def sqlstate(error: BaseException) -> object:
    """Reads the attribute of psycopg and asyncpg, that of psycopg2, or the fields of pg8000."""
    fields = error.args[0] if error.args and isinstance(error.args[0], dict) else {}
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None) or fields.get("C")
