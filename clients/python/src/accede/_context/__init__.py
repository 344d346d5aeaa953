"""The current transaction's context: its XID, scope, pending work and checks."""
