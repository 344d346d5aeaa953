"""Finds the local transactions that Django has bound to the caller's thread."""

from __future__ import annotations

from django.db import connections

from .._connection import link_of


def has_written_before(moment: int) -> bool:
    """Whether one that began before this `tick` is still open, and has written."""
    drivers = [it.connection for it in connections.all(initialized_only=True)]
    hooked = [link.local for link in map(link_of, drivers) if link]
    return any(local and local.began < moment and local.may_have_open_write() for local in hooked)
