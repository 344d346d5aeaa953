"""Replaces the rendered pods one at a time, as a StatefulSet does, and runs commands in them."""

import json
import os
import re
import socket
import subprocess
import unittest
import urllib.request
from pathlib import Path

from load import Load
from node import WORK, Node, Pod
from support import ACCEDE, CERT_MANAGER, PACKAGING, render, run, tls_secrets, until


class RollingRestart(unittest.TestCase):
    def test_no_request_fails(self):
        os.chdir("/run")
        client = run(ACCEDE, "token", "create", "load", "decide", "--to=token").strip()
        settings = {
            "segment_bytes": "8MiB",
            "seata_listen": "0.0.0.0:8091",
            "dtm_listen": "0.0.0.0:36789",
            "insecure_compat_ports": True,
        }
        values = {"clients": [client], "drainSeconds": 2, "settings": settings}
        objects = render(CERT_MANAGER | values)
        node = Node(tls_secrets(objects))
        try:
            self.roll(node, objects["StatefulSet/accede"]["spec"])
            self.call_the_compat_ports(node)
            self.stream_a_backup(node.pods["accede-0"])
            self.run_the_images_examples(node)
        except AssertionError:
            print(node.logs())
            raise

    def roll(self, node, statefulset):
        def start(name):
            spec = statefulset["template"]["spec"]
            data = {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}
            spec = spec | {"subdomain": statefulset["serviceName"]}
            spec["volumes"] = [*spec["volumes"], data]
            metadata = statefulset["template"]["metadata"] | {"name": name}
            return node.start({"metadata": metadata, "spec": spec}, {"data": f"data-{name}"})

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

    def call_the_compat_ports(self, node: Node) -> None:
        for pod in node.endpoints():
            socket.create_connection((pod.address, 8091)).close()
            body = json.dumps({"gid": pod.name, "trans_type": "tcc"}).encode()
            url = f"http://{pod.address}:36789/api/dtmsvr/prepare"
            request = urllib.request.Request(url, body, {"Content-Type": "application/json"})
            with urllib.request.urlopen(request, timeout=20) as response:
                self.assertEqual(json.load(response)["dtm_result"], "SUCCESS")

    def stream_a_backup(self, pod: Pod) -> None:
        accede = f"sh {pod.exec} /accede"
        pipeline = f"{accede} backup - | {accede} restore --check -"
        self.assertIn("up to log entry", run("bash", "-o", "pipefail", "-c", pipeline))
        controller, terminal = os.openpty()
        for verb, stream in [("backup", "stdout"), ("restore", "stdin")]:
            command = [*accede.split(), verb, "-"]
            done = subprocess.run(command, stderr=subprocess.PIPE, timeout=60, **{stream: terminal})
            self.assertEqual(done.returncode, 2)
            self.assertIn(f"{stream} is a terminal", done.stderr.decode())
        os.close(controller)
        os.close(terminal)

    def run_the_images_examples(self, node: Node) -> None:
        text = (PACKAGING / "Containerfile").read_text()
        examples = re.findall(r"podman run .* accede (.*)", text)
        self.assertEqual(len(examples), 2)
        for index, arguments in enumerate(examples):
            container = {
                "image": "registry/accede:1",
                "args": [*arguments.split(), "--segment-bytes=8MiB"],
                "volumeMounts": [{"name": "data", "mountPath": "/data"}],
                "readinessProbe": {
                    "httpGet": {"path": "/console", "port": 7700},
                    "periodSeconds": 0,
                },
            }
            spec = {
                "containers": [container],
                "securityContext": {"fsGroup": 65532},
                "terminationGracePeriodSeconds": 30,
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
            }
            name = f"example-{index}"
            pod = node.start({"metadata": {"name": name}, "spec": spec}, {"data": f"data-{name}"})
            until(f"the console of {arguments}", lambda pod=pod: pod.ready or pod.exits)
            pod.delete()
            self.assertEqual(pod.exits, [0])
            kept = {path.name for path in (WORK / f"data-{name}").iterdir()} - {"lost+found"}
            is_temporary = {name.startswith("accede-dev-") for name in kept}
            self.assertEqual(is_temporary, {arguments.startswith("dev")})
