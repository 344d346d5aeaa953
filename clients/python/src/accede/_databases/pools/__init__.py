"""The pool gate, and its hooks for the drivers' pools."""
