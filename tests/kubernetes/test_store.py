"""Runs the rendered Deployment's pods on PostgreSQL, with IPv6 addresses if the kernel has them."""

import base64
import itertools
import os
import subprocess
import unittest
from pathlib import Path

from load import Load
from node import Node, Pod
from postgres import Postgres
from support import ACCEDE, CERT_MANAGER, STORE, render, run, tls_secrets, until


class Instances(unittest.TestCase):
    def test_an_update_fails_no_request_and_an_outage_restarts_no_pod(self) -> None:
        os.chdir("/run")
        self.database = Postgres("accede")
        self.addCleanup(self.database.stop)
        client = run(ACCEDE, "token", "create", "load", "decide", "--to=token").strip()
        ipv6 = Path("/proc/net/if_inet6").exists()
        values = {"clients": [client], "drainSeconds": 2, "replicas": 2, "ipv6": ipv6}
        objects = render(CERT_MANAGER | STORE | values)
        url = {"url": base64.b64encode(self.database.url.encode())}
        self.node = Node(tls_secrets(objects) | {"accede-store": url}, ipv6)
        self.deployment, self.numbers = objects["Deployment/accede"]["spec"], itertools.count()
        self.load = Load(self.node, "tls/ca.pem", Path("token").read_text().strip())
        try:
            self.update()
            self.stop_the_database()
        except AssertionError:
            print(self.node.logs())
            raise

    def start(self) -> Pod:
        template = self.deployment["template"]
        metadata = template["metadata"] | {"name": f"accede-{next(self.numbers)}"}
        return self.node.start(template | {"metadata": metadata}, {})

    def update(self) -> None:
        pods = [self.start() for _ in range(self.deployment["replicas"])]
        until("two ready instances", lambda: len(self.node.endpoints()) == 2)
        with self.load:
            # Without the pause of minReadySeconds, so readiness alone must make it safe.
            for old in pods:
                new = self.start()
                until(f"{new.name} to be ready", lambda new=new: new.ready)
                old.delete()
                self.assertEqual(old.exits, [0])
            self.load.advance()
        self.load.verify()
        status = run("sh", new.exec, "/accede", "cluster", "status")
        for pod in self.node.endpoints():
            self.assertIn(pod.address, status)
        print(f"{len(self.load.committed)} transactions; repeated calls: {self.load.repeated}")

    def stop_the_database(self) -> None:
        pods = self.node.endpoints()
        self.database.stop()
        until("no ready instance", lambda: not self.node.endpoints())
        for pod in pods:
            self.assertTrue(pod.passes(pod.container["livenessProbe"]))
            # The Service has no endpoints now, so these must reach the pod itself.
            accede = f"sh {pod.exec} /accede"
            self.assertIn(
                "database is unavailable", subprocess.getoutput(f"{accede} cluster status")
            )
            pipeline = f"{accede} backup - --read local | {accede} restore --check -"
            self.assertIn("up to log entry", run("bash", "-o", "pipefail", "-c", pipeline))
        self.database.start()
        until("two ready instances", lambda: len(self.node.endpoints()) == 2)
        self.load.commit()
        self.load.verify()
        self.assertEqual([pod.exits for pod in pods], [[], []])
