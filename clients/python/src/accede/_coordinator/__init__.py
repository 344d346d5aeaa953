"""The coordinator's client, and the code that asks it for a transaction's decision."""

# The pickles of earlier releases look for it here.
from .client import Outcome as Outcome
