"""The coordinator's client, and the code that asks it for a transaction's decision."""

# Pickles look for these here.
from .client import Coordinator as Coordinator
from .client import Outcome as Outcome
