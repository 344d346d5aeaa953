"""The booking service: books a room and charges the wallet service in one global transaction."""

import logging
import os
import sys
import time

import requests
from flask import Flask, request
from sqlalchemy import create_engine, make_url, text
from werkzeug.serving import make_server

import accede.requests
import accede.sqlalchemy

# The proxy's address. Used unless `DATABASE_URL` is set.
DEFAULT_DATABASE = "postgres://postgres@127.0.0.1:6544/booking"
HOST, PORT = "127.0.0.1", 8082
WALLET = "http://127.0.0.1:8081"

url = make_url(os.environ.get("DATABASE_URL", DEFAULT_DATABASE))
engine = create_engine(url.set(drivername="postgresql+psycopg"), pool_pre_ping=True)
accede.sqlalchemy.install(engine)
http = accede.requests.install(requests.Session())

app = Flask(__name__)
app.response_class.default_mimetype = "text/plain"


@accede.transaction("book", timeout=30)
def book(guest: str, room: str, euros: int, seconds: int = 0) -> None:
    """A global transaction: returning commits in both databases, an exception undoes both."""
    with engine.begin() as database:
        insert = text("INSERT INTO booking (room, guest) VALUES (:room, :guest)")
        database.execute(insert, {"room": room, "guest": guest})
    paid = http.post(f"{WALLET}/pay", json={"owner": guest, "euros": euros}, timeout=30)
    if not paid.ok:
        raise RuntimeError(paid.text)
    time.sleep(seconds)  # keeps the transaction open after the payment


@app.post("/book")
def post_book() -> tuple[str, int]:
    booking = request.get_json()
    try:
        book(**booking)
    except accede.OutcomeUnknownError as error:
        return f"{error}\n", 503
    except Exception as error:
        return f"nothing is booked: {error}\n", 409
    return f"{booking['guest']} has the {booking['room']} room\n", 200


@app.get("/rooms")
def rooms() -> str:
    with engine.connect() as database:
        rows = database.execute(text("SELECT room, guest FROM booking"))
        return "".join(f"{room}: {guest}\n" for room, guest in rows)


if __name__ == "__main__":
    logging.getLogger("werkzeug").setLevel(logging.WARNING)  # no line for each request
    server = make_server(HOST, PORT, app, threaded=True)
    print(f"booking serves http://{HOST}:{PORT}", file=sys.stderr)
    server.serve_forever()
