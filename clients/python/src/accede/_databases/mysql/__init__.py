"""The drivers for MySQL and MariaDB."""
