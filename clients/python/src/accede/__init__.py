"""Global transactions for Python services on PostgreSQL, through `accede proxy`.

The integrations are the submodules `django`, `sqlalchemy`, `wsgi`, `asgi`, `requests` and `httpx`.
"""

from ._context import carry, current_xid, use_xid
from ._coordinator import Coordinator, Outcome
from ._errors import (
    AccedeError,
    CannotBeginError,
    InvalidXidError,
    MessageError,
    OutcomeUnknownError,
    RolledBackError,
    VerificationError,
)
from ._headers import outgoing_headers
from ._transaction import Transaction, transaction
from ._verifier import Message, Verifier

__all__ = [
    "AccedeError",
    "CannotBeginError",
    "Coordinator",
    "InvalidXidError",
    "Message",
    "MessageError",
    "Outcome",
    "OutcomeUnknownError",
    "RolledBackError",
    "Transaction",
    "VerificationError",
    "Verifier",
    "carry",
    "current_xid",
    "outgoing_headers",
    "transaction",
    "use_xid",
]
