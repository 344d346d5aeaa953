"""The drivers for PostgreSQL. The public `psycopg` and `asyncpg` hook their own connections."""
