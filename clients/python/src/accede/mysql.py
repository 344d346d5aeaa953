"""Makes the statements of PyMySQL, mysqlclient, aiomysql and asyncmy part of the transaction."""

from ._databases.errors import mysql_package
from ._databases.mysql.drivers import hook
from ._databases.registry import note_connection

__all__ = ["install"]


def install[T](connection: T) -> T:
    """Hooks a connection to `accede proxy`, and returns it. This can be repeated."""
    if not (mysql_package(connection) and hasattr(connection, "get_autocommit")):
        raise TypeError(
            "expected a connection of PyMySQL, mysqlclient, aiomysql or asyncmy, not "
            f"{type(connection).__name__}; hook each connection that a pool hands out"
        )
    hook(connection)
    note_connection()
    return connection
