"""Serves one of the two services.

python -m shop order LISTEN    with ORDER_DATABASE_URL
python -m shop front LISTEN    with COORDINATOR, STOCK_URL, ACCOUNT_URL and ORDER_URL
"""

import os
import signal
import sys

import waitress
from django.core.wsgi import get_wsgi_application

# The front's threads mostly wait. Each of the order service's holds a database connection.
THREADS = {"front": 80, "order": 8}

if len(sys.argv) != 3 or sys.argv[1] not in THREADS:
    sys.exit("usage: python -m shop front|order LISTEN")
service, listen = sys.argv[1:]
os.environ.update(DJANGO_SETTINGS_MODULE="shop.settings", SHOP_SERVICE=service)
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
waitress.serve(get_wsgi_application(), listen=listen, threads=THREADS[service])
