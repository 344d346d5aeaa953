"""The Python version of the service in ../README.md. The SDK's barrier requires MariaDB or MySQL."""

import json
import os
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

import pymysql
from dtmcli import barrier, msg, saga, tcc, utils

COORDINATOR = f"http://{sys.argv[1]}/api/dtmsvr"
OWN, DATABASE = urlsplit(f"http://{sys.argv[2]}"), urlsplit(sys.argv[3])
BRANCH = f"{OWN.geturl()}/branch"
CHECK_BACK_SECONDS = 3
held, answered = threading.Event(), set()
# The SDK prints its statements.
answers, sys.stdout = sys.stdout, sys.stderr


def cursor():
    connection = pymysql.connect(
        host=DATABASE.hostname, port=DATABASE.port, user=DATABASE.username, database=DATABASE.path[1:]
    )
    return barrier.AutoCursor(connection.cursor())


def note(within, op, step):
    if step == "die-before":
        os._exit(0)
    if step == "refuse" and op in ("action", "try", "msg"):
        raise utils.DTMFailureError("sold out")
    within.execute("INSERT INTO note (what) VALUES (%s)", f"{op} {step}")


class Branches(BaseHTTPRequestHandler):
    def do_GET(self):
        self.answer(self.check_back)

    def do_POST(self):
        self.answer(self.branch)

    def answer(self, work):
        query = dict(parse_qsl(urlsplit(self.path).query))
        call = tuple(query[name] for name in ("trans_type", "gid", "branch_id", "op"))
        try:
            with cursor() as within:
                status = work(call, within)
        except utils.DTMFailureError:
            status = 409
        self.send_response(status)
        self.end_headers()

    def check_back(self, call, within):
        barrier.BranchBarrier(*call).query_prepared(within)
        return 200

    def branch(self, call, within):
        op, step = call[3], json.loads(self.rfile.read(int(self.headers["Content-Length"])))["step"]
        if op != "try" and held.is_set():
            return 425
        barrier.BranchBarrier(*call).call(within, lambda _: note(within, op, step))
        is_lost = step == "lost" and op != "try" and call not in answered
        answered.add(call)
        return 500 if is_lost else 200


def run_saga(gid, *steps):
    plan = saga.Saga(COORDINATOR, gid)
    plan.trans_base.wait_result = not held.is_set()
    for step in steps:
        plan.add({"step": step}, BRANCH, BRANCH)
    plan.submit()


def run_tcc(gid, *steps):
    def tries(transaction):
        for step in steps:
            transaction.call_branch({"step": step}, BRANCH, BRANCH, BRANCH)

    if not tcc.tcc_global_transaction(COORDINATOR, gid, tries):
        raise utils.DTMFailureError("it was aborted")


def run_msg(gid, local, *steps):
    def work(guard):
        with cursor() as within:
            guard.call(within, lambda _: note(within, "msg", local))
        if local == "die-after":
            os._exit(0)

    message = msg.Msg(COORDINATOR, gid)
    message.trans_base.timeout_to_fail = CHECK_BACK_SECONDS
    for step in steps:
        message.add({"step": step}, BRANCH)
    message.do_and_submit(f"{OWN.geturl()}/check", work)


VERBS = {"hold": held.set, "saga": run_saga, "tcc": run_tcc, "msg": run_msg}
server = ThreadingHTTPServer((OWN.hostname, OWN.port), Branches)
threading.Thread(target=server.serve_forever, daemon=True).start()
print("> ok", file=answers, flush=True)
for line in sys.stdin:
    verb, *words = line.split()
    try:
        VERBS[verb](*words)
        print("> ok", file=answers, flush=True)
    except Exception as error:
        print("> error", repr(error), file=answers, flush=True)
