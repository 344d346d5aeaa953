"""Reads the signatures of the application's functions."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import Any


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """An annotation may name what is defined later, or imported only for a type checker."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)
