"""The starter project's two services, here on one database."""

import importlib
import os
import subprocess
from pathlib import Path

import httpx
import psycopg
from support import DIRECT_URL, PROXY_URL, wait_for, wsgi_server

EXAMPLES = Path(__file__).parents[3] / "coordinator/cli/examples"


def test_a_booking_commits_or_rolls_back_in_both_services(monkeypatch):
    with psycopg.connect(DIRECT_URL) as database:
        database.execute("SET ROLE app")
        for name in ("wallet", "booking"):
            database.execute((EXAMPLES / f"{name}.sql").read_text())
    subprocess.run([os.environ["ACCEDE_TEST_DAEMON"], "schema", "capture", DIRECT_URL], check=True)
    monkeypatch.setenv("DATABASE_URL", PROXY_URL)
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.syspath_prepend(EXAMPLES / "python")
    wallet, booking = map(importlib.import_module, ("wallet", "booking"))

    with wsgi_server(wallet.service) as booking.WALLET, wsgi_server(booking.app) as url:

        def book(room, euros):
            request = {"guest": "ann", "room": room, "euros": euros}
            return httpx.post(f"{url}/book", json=request, timeout=60).text

        assert book("sea", 30) == "ann has the sea room\n"
        assert book("tower", 500) == "nothing is booked: ann does not have 500 euros\n"
        assert "whole number" in book("cellar", -5)
        wait_for(lambda: httpx.get(f"{url}/rooms").text == "sea: ann\n")
        assert httpx.get(f"{booking.WALLET}/accounts/ann").text == "ann has 70 euros\n"
        assert httpx.post(f"{booking.WALLET}/pay", json={}).status_code == 400
