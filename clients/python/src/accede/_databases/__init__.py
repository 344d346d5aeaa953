"""Joins connections to the current transaction, and guards those that bypass the proxy."""
