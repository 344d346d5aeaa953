"""SQLAlchemy's sessions and connections, on any server."""
