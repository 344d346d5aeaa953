"""Buyers check out in django-oscar behind a proxy in held mode, beside plain ones.

A whole checkout, of five requests, is one global transaction, and a third roll back on purpose.
Others may fail, since Oscar then locks its rows in both orders. But nothing may be stuck or wrong.
"""

import logging
import os
import random
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import oscar_shop
import psycopg
import requests
from django.apps import apps
from django.core.management import call_command
from django.core.servers.basehttp import ThreadedWSGIServer, WSGIRequestHandler
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.test import Client
from oscar.test.factories import create_product

import accede.requests

BUYERS, PLAIN_BUYERS, CHECKOUTS_EACH, PRODUCTS, RETRIES = 8, 2, 6, 5, 10
MIN_COMMITTED = 8
ADDRESS = {
    "first_name": "Ann",
    "last_name": "Lee",
    "line1": "1 High Street",
    "line4": "London",
    "postcode": "N1 9GU",
    "country": "GB",
}
# Each query finds what is wrong.
INVARIANTS = {
    "stock that does not match the orders": """
        SELECT id FROM partner_stockrecord s WHERE coalesce(num_allocated, 0) <>
        (SELECT coalesce(sum(quantity), 0) FROM order_line WHERE stockrecord_id = s.id)""",
    "orders whose total does not match their lines": """
        SELECT id FROM order_order o WHERE total_incl_tax IS DISTINCT FROM
        (SELECT sum(line_price_incl_tax) FROM order_line WHERE order_id = o.id)""",
    "prepared transactions": "SELECT gid FROM pg_prepared_xacts",
    "open transactions": """
        SELECT query FROM pg_stat_activity WHERE datname = current_database()
        AND state LIKE 'idle in transaction%'""",
}
TRACES = """
    SELECT (SELECT count(*) FROM order_order WHERE user_id = %(id)s),
           (SELECT count(*) FROM basket_basket WHERE owner_id = %(id)s AND status = 'Submitted'),
           (SELECT count(*) FROM basket_line l JOIN basket_basket b ON b.id = l.basket_id
            WHERE owner_id = %(id)s),
           (SELECT coalesce(sum(num_orders), 0) FROM analytics_userrecord WHERE user_id = %(id)s),
           (SELECT coalesce(sum(num_basket_additions), 0) FROM analytics_userrecord
            WHERE user_id = %(id)s)"""


class CanceledError(Exception):
    pass


class Buyer:
    def __init__(self, number, seed):
        user = apps.get_model("auth.User").objects.create(username=number, email=f"{number}@a.test")
        (browser := Client()).force_login(user)
        self.id, self.is_plain = user.id, number >= BUYERS
        self.counts, self.xids = Counter(), []
        self._random = random.Random(f"{seed} {number}")
        self._http = accede.requests.install(requests.Session())
        self._http.trust_env = False
        self._cookies = {"sessionid": browser.cookies["sessionid"].value}

    @accede.job
    def shop(self, url, products):
        for n in range(CHECKOUTS_EACH):
            chosen = self._random.sample(products, 2)
            try:
                if self.is_plain:
                    self._check_out(url, chosen)
                else:
                    self._check_out_globally(url, chosen, cancels=n % 3 == 2)
                self.counts["committed"] += 1
            except CanceledError:
                self.counts["canceled"] += 1
            except requests.HTTPError, accede.RolledBackError:
                self.counts["failed"] += 1

    @accede.transaction("checkout", retries=RETRIES)
    def _check_out_globally(self, url, products, cancels):
        self.xids.append(accede.current_xid())
        self._check_out(url, products)
        if cancels:
            raise CanceledError

    def _check_out(self, url, products):
        def send(method, path, leads_to, **form):
            options = {"data": form, "cookies": self._cookies, "allow_redirects": False}
            response = self._http.request(method, url + path, timeout=120, **options)
            # Oscar reports most failures with 200, or with a redirect to an earlier step.
            if not response.headers.get("location", "").endswith(leads_to):
                raise requests.HTTPError(f"{path}: {response.status_code}")

        for product in products:
            send("POST", f"/basket/add/{product}/", "/basket/", quantity=1)
        send("POST", "/checkout/shipping-address/", "/shipping-method/", **ADDRESS)
        send("GET", "/checkout/shipping-method/", "/payment-method/")
        send("POST", "/checkout/preview/", "/thank-you/", action="place_order")


class Errors(logging.Handler):
    """Counts the errors that the shop logs, by SQLSTATE if they have one."""

    def __init__(self):
        super().__init__(logging.ERROR)
        self.counts = Counter()

    def emit(self, record):
        error = record.exc_info[1] if record.exc_info else None
        code = getattr(getattr(error, "__cause__", None), "sqlstate", None)
        self.counts[code or repr(error or record.getMessage())] += 1


@accede.job
def open_shop(seed):
    connection.cursor().execute(f"CREATE SCHEMA {oscar_shop.SCHEMA}")
    call_command("migrate", verbosity=0)
    countries = apps.get_model("address.Country").objects
    countries.create(iso_3166_1_a2="GB", printable_name="UK", is_shipping_country=True)
    products = [
        create_product(title=f"Book {n}", price=Decimal(10 + n), num_in_stock=1000).id
        for n in range(PRODUCTS)
    ]
    return products, [Buyer(number, seed) for number in range(BUYERS + PLAIN_BUYERS)]


def problems(database, buyers):
    for name, query in INVARIANTS.items():
        if rows := database.execute(query).fetchall():
            yield f"{name}: {rows}"
    for buyer in buyers:
        n = buyer.counts["committed"]
        traces = database.execute(TRACES, {"id": buyer.id}).fetchone()
        # A plain checkout that fails keeps what it had written.
        if traces[0] < n if buyer.is_plain else traces != (n, n, 2 * n, n, 2 * n):
            yield f"buyer {buyer.id} committed {n} checkouts, but left {traces}"
    for status in ("active", "committing", "rolling-back", "stuck"):
        command = [os.environ["ACCEDE_TEST_DAEMON"], "tx", "list", "--status", status, "--json"]
        listed = subprocess.run(command, check=True, capture_output=True, text=True).stdout
        if xids := [xid for buyer in buyers for xid in buyer.xids if xid in listed]:
            yield f"transactions that are {status}: {xids}"


def lasting_problems(buyers):
    """Phase two of the last transactions may still be running."""
    url, options = os.environ["ACCEDE_TEST_HELD_DIRECT_URL"], f"-c search_path={oscar_shop.SCHEMA}"
    deadline = time.monotonic() + 30
    with psycopg.connect(url, options=options, autocommit=True) as database:
        while (found := list(problems(database, buyers))) and time.monotonic() < deadline:
            time.sleep(0.2)
    return found


def main():
    seed = os.environ.get("SEED") or random.randrange(10**9)
    logging.getLogger().addHandler(errors := Errors())
    logging.getLogger("django.server").disabled = True
    products, buyers = open_shop(seed)
    with ThreadedWSGIServer(("127.0.0.1", 0), WSGIRequestHandler) as server:
        server.set_app(get_wsgi_application())
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        with ThreadPoolExecutor(len(buyers)) as threads:
            list(threads.map(lambda buyer: buyer.shop(url, products), buyers))
        found = lasting_problems(buyers)
    held = sum((buyer.counts for buyer in buyers[:BUYERS]), Counter())
    plain = sum((buyer.counts for buyer in buyers[BUYERS:]), Counter())
    attempts = sum(len(buyer.xids) for buyer in buyers)
    print(f"Oscar, SEED={seed}: {dict(held)} in {attempts} global transactions")
    print(f"plain checkouts: {dict(plain)}; the shop's errors: {dict(errors.counts)}")
    if held["committed"] < MIN_COMMITTED or not held["canceled"] or not plain["committed"]:
        found.append("too few checkouts reached their end")
    for problem in found:
        print(f"FAIL: {problem}")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
