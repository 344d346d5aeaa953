"""The current transaction's context: its XID, scope and pending work."""
