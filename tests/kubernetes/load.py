"""Clients that call the Service's endpoints.

They repeat a call only if the coordinator tells them to, as it may when the leader changes. Unlike
the client packages, they do not hide a refused or broken connection.
"""

import http.client
import json
import random
import socket
import ssl
import threading
import time

from support import SERVICE, until

# How many seconds the client packages try to begin a transaction.
PATIENCE = 5


class Load:
    def __init__(self, node, ca, token):
        self.node = node
        self.tls = ssl.create_default_context(cafile=ca)
        self.headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        self.committed, self.repeated, self.failures = [], [], []

    def call(self, method, body):
        deadline = time.monotonic() + PATIENCE
        while True:
            status, answer = self.send(method, body)
            if status == 200:
                return answer
            may_repeat = answer["refusal"] in ["UNKNOWN_OUTCOME", "NOT_LEADER"]
            assert may_repeat and time.monotonic() < deadline, f"{method}: {answer}"
            self.repeated.append(answer["refusal"])
            time.sleep(0.05)

    def send(self, method, body):
        pod = random.choice(self.node.endpoints())
        connection = http.client.HTTPConnection(SERVICE, 7700)
        plain = socket.create_connection((pod.address, 7700), timeout=20)
        with self.tls.wrap_socket(plain, server_hostname=SERVICE) as connection.sock:
            path = f"/accede.v1.Transactions/{method}"
            connection.request("POST", path, json.dumps(body), self.headers)
            response = connection.getresponse()
            return response.status, json.load(response)

    def commit(self):
        begun = self.call("Begin", {"name": "load", "timeoutMs": 60000})
        assert self.call("Commit", begun)["decision"] == "DECISION_COMMIT"
        self.committed.append(begun)

    def work(self):
        while not self.done.wait(0.02):
            try:
                self.commit()
            except Exception as error:
                self.failures.append(f"{time.strftime('%T')} {error!r}")

    def advance(self):
        goal = len(self.committed) + 20
        until("more commits", lambda: len(self.committed) >= goal or self.failures)

    def verify(self):
        """Checks commits from the whole run."""
        for begun in self.committed[:: len(self.committed) // 50 + 1]:
            assert self.call("GetOutcome", begun)["decision"] == "DECISION_COMMIT", begun

    def __enter__(self):
        self.done = threading.Event()
        self.threads = [threading.Thread(target=self.work) for _ in range(4)]
        for thread in self.threads:
            thread.start()
        self.advance()
        return self

    def __exit__(self, kind, *_):
        self.done.set()
        for thread in self.threads:
            thread.join()
        if kind is None:
            assert not self.failures, f"{len(self.failures)} failed: {self.failures[:5]}"
