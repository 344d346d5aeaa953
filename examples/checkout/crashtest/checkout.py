"""One language's service with everything around it: what a scenario can do and see."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from processes import Processes, psql, until

from . import grpc_relay, http_relay, postgres_relay
from .books import Order, Row, Traces, disagreement
from .provider import Provider
from .server import Request
from .servers import EXAMPLE, Coordinator, database_url, start_proxy
from .service import Service, has_agent
from .watch import Exchange, Forward, Kill, Watch

USUAL_CENTS = 4200
UNSAVABLE_CENTS = 1313
"""The database refuses an order of this amount, after its card was charged."""
NO_RESPONSE = 0

_PRODUCTS = 2000
_UNITS = 10
_FIXTURES = f"""
    INSERT INTO stock SELECT 'product-' || n, {_UNITS} FROM generate_series(1, {_PRODUCTS}) n;
    INSERT INTO stock VALUES ('sold-out', 0);
    ALTER TABLE orders ADD CHECK (cents <> {UNSAVABLE_CENTS});
"""
_LEFTOVERS = """
    SELECT 'a row in accede_outbox' FROM accede_outbox
    UNION SELECT 'a row in undo_log' FROM undo_log WHERE log_status = 0
    UNION SELECT 'a prepared transaction' FROM pg_prepared_xacts WHERE database = current_database()
"""


@dataclass(frozen=True)
class Setup:
    """What the languages share."""

    processes: Processes
    postgres_port: int
    work: Path
    mode: str
    timeout: int


class Checkout:
    """All of the service's connections, except those of its customers, pass through a relay."""

    def __init__(self, language: str, setup: Setup) -> None:
        processes, self.timeout = setup.processes, setup.timeout
        self.has_agent = has_agent(language)
        self.orders: list[Order] = []
        self.scenario = ""
        """The scenario to which new orders belong."""
        self._watches: list[Watch] = []
        self._counts_fsyncs = False
        self.provider = Provider()
        self.service = Service(processes, f"{language}-service", setup.work / language)

        callbacks = http_relay.start("callback", self.service.deliver, self._cross)
        self.coordinator = Coordinator(processes, f"{language}-coordinator", callbacks)

        name = f"checkout_{language}"
        psql(database_url(setup.postgres_port, "postgres"), "--command", f"CREATE DATABASE {name}")
        self._database = database_url(setup.postgres_port, name)
        psql(self._database, "--file", str(EXAMPLE / "schema.sql"), "--command", _FIXTURES)
        self.coordinator.accede("schema", "create", self._database)

        if self.has_agent:
            database = postgres_relay.start(setup.postgres_port, self._cross, of_agent=True)
            coordinator = grpc_relay.start(self.coordinator.port, self._cross)
        else:
            subscription = ["order.placed", "email", "--url", f"{callbacks}/events/order-placed"]
            self.coordinator.accede("subscription", "add", *subscription)
            proxy = start_proxy(
                processes, f"{language}-proxy", self.coordinator, self._database, setup.mode
            )
            database = postgres_relay.start(proxy, self._cross)
            coordinator = http_relay.start(
                "coordinator", lambda request: request.send(self.coordinator.url), self._cross
            )

        self._settings = {
            "DATABASE_URL": database_url(database, name),
            "ACCEDE_COORDINATOR": coordinator,
            "PROVIDER_URL": http_relay.start("provider", self.provider.handle, self._cross),
            "PUBLIC_URL": callbacks,
            "WEBHOOK_SECRET": self.coordinator.secret,
            "ORDER_TIMEOUT": str(self.timeout),
        }
        self.start_service()

    def start_service(self) -> None:
        self.service.start(self._settings)

    def new_order(self, cents: int = USUAL_CENTS, product: str = "") -> Order:
        number = len(self.orders) + 1
        # Ids have one length, so that none contains another.
        order = Order(f"order-{number:04}", product or f"product-{number}", cents, self.scenario)
        self.orders.append(order)
        return order

    def place(self, order: Order) -> int:
        """Returns the status, or NO_RESPONSE."""
        body = json.dumps({"id": order.id, "product": order.product, "cents": order.cents})
        try:
            reply = Request("/orders", {}, body.encode()).send(self.service.url)
        except OSError:
            return NO_RESPONSE
        if reply.status == 200:
            order.acknowledged.add(json.loads(reply.body)["payment"])
        return reply.status

    @contextmanager
    def watching(
        self, order: Order, kill: Kill | None = None, *, count_fsyncs: bool = False
    ) -> Iterator[Watch]:
        # A late request still arrives within the action's timeout, as the guarantee requires.
        watch = Watch(order, self.service, kill, delay=self.timeout / 2)
        self._watches.append(watch)
        self._counts_fsyncs = count_fsyncs
        try:
            yield watch
        finally:
            watch.disarm()
            self._counts_fsyncs = False

    def settle(self) -> None:
        """Waits for all timeouts, undos, callbacks and messages."""
        try:
            until("the orders to settle", lambda: not self._unsettled(), 2 * self.timeout + 60)
        except TimeoutError as error:
            why = [
                self.coordinator.accede("tx", "why", x) for x in self.coordinator.unfinished()[:2]
            ]
            raise TimeoutError("\n".join([f"{error}: {self._unsettled()}", *why])) from None

    def disagreements(self) -> Iterator[tuple[Order, str]]:
        """Compares card, rows and email for every order so far. Call `settle` first."""
        rows = {
            id_: Row(product, int(cents), payment)
            for id_, product, cents, payment in self._select(
                "id, product, cents, payment FROM orders"
            )
        }
        units = {
            product: int(units) for product, units in self._select("product, units FROM stock")
        }
        for order in self.orders:
            taken = (0 if order.product == "sold-out" else _UNITS) - units[order.product]
            payments, emails = self.provider.payments(order.id), self.provider.emails(order.id)
            if found := disagreement(order, Traces(rows.get(order.id), taken, payments, emails)):
                yield order, found

    def _select(self, query: str) -> list[list[str]]:
        lines = psql(self._database, "--command", f"SELECT {query}").splitlines()
        return [line.split("|") for line in lines]

    def _unsettled(self) -> list[str]:
        if any(watch.is_delaying for watch in self._watches):
            return ["a late request"]
        # A message moves from a transaction to the outbox, and from there to a new transaction.
        return (
            self.coordinator.unfinished()
            or psql(self._database, "--command", _LEFTOVERS).splitlines()
            or self.coordinator.unfinished()
        )

    def _cross(self, exchange: Exchange, forward: Forward) -> None:
        def forward_and_count() -> None:
            before = self.coordinator.fsyncs()
            forward()
            exchange.fsyncs = self.coordinator.fsyncs() - before

        if not self._watches:
            forward()
        elif self._counts_fsyncs and exchange.peer == "coordinator":
            self._watches[-1].cross(exchange, forward_and_count)
        else:
            self._watches[-1].cross(exchange, forward)
