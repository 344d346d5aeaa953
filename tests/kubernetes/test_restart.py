"""Replaces the rendered pods one at a time, as a StatefulSet does."""

import base64
import os
import unittest
from pathlib import Path

from load import Load
from node import Node
from support import ACCEDE, CERT_MANAGER, SERVICE, render, run, until


class RollingRestart(unittest.TestCase):
    def test_no_request_fails(self):
        os.chdir("/run")
        client = run(ACCEDE, "token", "create", "load", "decide", "--to=token").strip()
        values = {"clients": [client], "drainSeconds": 2, "settings": {"segment_bytes": "8MiB"}}
        objects = render(CERT_MANAGER | values)
        certificate = objects["Certificate/accede"]["spec"]
        names = ",".join(set(certificate["dnsNames"]) - {SERVICE})
        run(ACCEDE, "tls", "create", "tls", "--members", SERVICE, "--also", names)
        files = {"ca.crt": "ca.pem", "tls.crt": f"{SERVICE}.pem", "tls.key": f"{SERVICE}.key"}
        tls = {key: base64.b64encode(Path("tls", file).read_bytes()) for key, file in files.items()}
        clients = objects["Secret/accede-clients"]["data"]
        node = Node({certificate["secretName"]: tls, "accede-clients": clients})
        try:
            self.roll(node, objects["StatefulSet/accede"]["spec"])
        except AssertionError:
            print(node.logs())
            raise

    def roll(self, node, statefulset):
        def start(name):
            spec = statefulset["template"]["spec"]
            data = {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}
            spec = spec | {"subdomain": statefulset["serviceName"]}
            spec["volumes"] = [*spec["volumes"], data]
            return node.start({"metadata": {"name": name}, "spec": spec}, {"data": f"data-{name}"})

        pods = [start(f"accede-{index}") for index in range(statefulset["replicas"])]
        until("three ready members", lambda: len(node.endpoints()) == 3)
        with Load(node, "tls/ca.pem", Path("token").read_text().strip()) as load:
            # Without the pause of minReadySeconds, so readiness alone must make it safe.
            for old in reversed(pods):
                old.delete()
                self.assertEqual(old.exits, [0])
                new = start(old.name)
                until(f"{new.name} to be ready", lambda new=new: new.ready)
            load.advance()
        load.verify()
        self.assertIn("3 of 3", run("sh", new.exec, "/accede", "cluster", "status"))
        print(f"{len(load.committed)} transactions; repeated calls: {load.repeated}")
