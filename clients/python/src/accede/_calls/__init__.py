"""Incoming and outgoing requests: what the middleware and the clients share."""
