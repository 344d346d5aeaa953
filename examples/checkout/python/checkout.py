"""An order that takes stock, charges a card and sends an email: all of it, or none."""

import logging
import os
from dataclasses import dataclass
from typing import Any

import requests
import waitress
from flask import Flask, request
from flask.typing import ResponseReturnValue
from sqlalchemy import create_engine, make_url, text
from werkzeug.middleware.dispatcher import DispatcherMiddleware

import accede
import accede.sqlalchemy

TIMEOUT = float(os.environ["ORDER_TIMEOUT"])
THREADS = 32

engine = create_engine(
    make_url(os.environ["DATABASE_URL"]).set(drivername="postgresql+psycopg"),
    pool_size=THREADS,
    pool_pre_ping=True,
)
accede.sqlalchemy.install(engine)
actions = accede.Actions(f"{os.environ['PUBLIC_URL']}/accede", secret=os.environ["WEBHOOK_SECRET"])
verifier = accede.Verifier(os.environ["WEBHOOK_SECRET"])
app = Flask(__name__)


@dataclass
class Order:
    id: str
    product: str
    cents: int


class SoldOutError(Exception):
    pass


class DeclinedError(Exception):
    pass


def provider(path: str, **fields: Any) -> requests.Response:
    response = requests.post(os.environ["PROVIDER_URL"] + path, json=fields, timeout=TIMEOUT)
    if response.status_code == 402:
        raise DeclinedError("the card was declined")
    response.raise_for_status()
    return response


@actions.action("card.charge", timeout=TIMEOUT)
def charge(call: accede.Call, payment: dict[str, Any]) -> str:
    return str(provider("/authorize", reference=call.key, **payment).json()["id"])


@charge.confirm
def capture(call: accede.Call) -> None:
    provider("/capture", reference=call.key)


@charge.cancel
def void(call: accede.Call) -> None:
    provider("/void", reference=call.key)


def take_unit(product: str) -> None:
    take = text("UPDATE stock SET units = units - 1 WHERE product = :product AND units > 0")
    with engine.begin() as db:
        if db.execute(take, {"product": product}).rowcount == 0:
            raise SoldOutError(f"{product} is sold out")


@accede.transaction("order", timeout=TIMEOUT, key=lambda order: order.id)
def place(order: Order) -> dict[str, str]:
    accede.retry(lambda: take_unit(order.product))
    payment = charge({"order": order.id, "cents": order.cents})
    with engine.begin() as db:
        insert = text("INSERT INTO orders VALUES (:id, :product, :cents, :payment)")
        db.execute(insert, {**vars(order), "payment": payment})
        accede.sqlalchemy.publish(db, "order.placed", {"id": order.id})
    return {"id": order.id, "payment": payment}


STATUSES: dict[type, int] = {
    DeclinedError: 402,
    SoldOutError: 409,
    accede.KeyReusedError: 422,
    accede.InProgressError: 425,
}


@app.post("/orders")
def orders() -> ResponseReturnValue:
    fields = request.get_json()
    try:
        return place(Order(fields["id"], fields["product"], fields["cents"]))
    except Exception as error:
        if type(error) not in STATUSES:
            app.logger.exception("an order failed")
        return {"error": str(error)}, STATUSES.get(type(error), 503)


@app.post("/events/order-placed")
def order_placed() -> ResponseReturnValue:
    try:
        message = verifier.message(request.headers, request.get_data())
    except accede.VerificationError as error:
        return {"error": str(error)}, 401
    provider("/email", reference=message.id, order=message.json()["id"])
    return "", 204


@app.get("/health")
def health() -> str:
    return "ok"


if __name__ == "__main__":
    logging.basicConfig()
    site = DispatcherMiddleware(app, {"/accede": actions.wsgi()})
    waitress.serve(site, host="127.0.0.1", port=int(os.environ["PORT"]), threads=THREADS)
