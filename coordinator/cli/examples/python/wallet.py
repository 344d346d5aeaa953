"""The wallet service: keeps the guests' balances."""

import logging
import os
import sys

from flask import Flask, request
from sqlalchemy import create_engine, make_url, text
from werkzeug.serving import make_server

import accede.sqlalchemy
import accede.wsgi

# The proxy's address. Used unless `DATABASE_URL` is set.
DEFAULT_DATABASE = "postgres://postgres@127.0.0.1:6543/wallet"
HOST, PORT = "127.0.0.1", 8081

url = make_url(os.environ.get("DATABASE_URL", DEFAULT_DATABASE))
engine = create_engine(url.set(drivername="postgresql+psycopg"), pool_pre_ping=True)
accede.sqlalchemy.install(engine)

app = Flask(__name__)
app.response_class.default_mimetype = "text/plain"
service = accede.wsgi.XidMiddleware(app, strict=True)


@app.post("/pay")
def pay() -> tuple[str, int]:
    """Joins the caller's transaction: the engine takes the XID from the request."""
    payment = request.get_json()
    owner, euros = payment.get("owner"), payment.get("euros")
    if not isinstance(owner, str) or type(euros) is not int or euros < 0:
        return "a payment needs an owner and a whole number of euros", 422
    charge = "UPDATE account SET euros = euros - :euros WHERE owner = :owner AND euros >= :euros"
    with engine.begin() as database:
        paid = database.execute(text(charge), {"owner": owner, "euros": euros}).rowcount
    return ("", 200) if paid else (f"{owner} does not have {euros} euros", 409)


@app.get("/accounts/<owner>")
def account(owner: str) -> tuple[str, int]:
    with engine.connect() as database:
        query = text("SELECT euros FROM account WHERE owner = :owner")
        euros = database.scalar(query, {"owner": owner})
    if euros is None:
        return f"{owner} has no account\n", 404
    return f"{owner} has {euros} euros\n", 200


if __name__ == "__main__":
    logging.getLogger("werkzeug").setLevel(logging.WARNING)  # no line for each request
    server = make_server(HOST, PORT, service, threaded=True)
    print(f"the wallet serves http://{HOST}:{PORT}", file=sys.stderr)
    server.serve_forever()
