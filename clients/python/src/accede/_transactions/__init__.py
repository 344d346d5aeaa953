"""Begins and ends transactions, with retries, idempotency keys, outcome hooks and named locks."""
