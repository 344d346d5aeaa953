"""A real API server and its controllers on loopback, and a loop that replaces the kubelet."""

import json
import secrets
import ssl
import subprocess
import threading
import time
import traceback
import urllib.error
import urllib.request
from pathlib import Path

from node import WORK, Node
from support import ACCEDE, run, until

SERVER = "https://127.0.0.1:6443"
CONTROLLERS = "statefulset,deployment,replicaset,job,garbagecollector,serviceaccount,pvc-protection"


class ControlPlane:
    """Keeps its files in the working directory. Its processes end with the PID namespace."""

    def __init__(self):
        self.token = secrets.token_hex()
        Path("tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        run(ACCEDE, "tls", "create", "api", "--members=127.0.0.1")
        self.tls = ssl.create_default_context(cafile="api/ca.pem")
        for change in [
            f"set-cluster test --server={SERVER} --certificate-authority=api/ca.pem",
            f"set-credentials admin --token={self.token}",
            "set-context test --cluster=test --user=admin --namespace=shop",
            "use-context test",
        ]:
            run("kubectl", "config", *change.split())
        self.processes = []
        self.spawn("etcd --data-dir=etcd --listen-peer-urls=http://127.0.0.1:2380")
        self.spawn(
            "kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1"
            " --advertise-address=127.0.0.1 --endpoint-reconciler-type=none"
            " --tls-cert-file=api/127.0.0.1.pem --tls-private-key-file=api/127.0.0.1.key"
            " --token-auth-file=tokens --authorization-mode=RBAC"
            " --service-cluster-ip-range=10.96.0.0/24 --service-account-issuer=test"
            " --service-account-key-file=api/ca.pem --service-account-signing-key-file=api/ca.key"
        )
        until("the API server", self.is_ready, 120)
        self.spawn(
            "kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
            f" --controllers={CONTROLLERS}"
        )
        run("kubectl", "create", "namespace", "shop")
        labels = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ["enforce", "warn"]]
        run("kubectl", "label", "namespace", "shop", *labels)
        until("the controllers", lambda: self.list("serviceaccounts"))
        self.node = Node({})
        self.running, self.deleting = {}, set()
        threading.Thread(target=self.keep_syncing, daemon=True).start()

    def spawn(self, command):
        words = command.split()
        with Path(f"{words[0]}.log").open("w") as log:
            self.processes.append(subprocess.Popen(words, stdout=log, stderr=log))

    def is_ready(self):
        assert all(each.poll() is None for each in self.processes), run("sh", "-c", "tail *.log")
        return (
            subprocess.run(["kubectl", "get", "--raw=/readyz"], capture_output=True).stdout == b"ok"
        )

    def call(self, method, path, body=None):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        url = f"{SERVER}/api/v1/namespaces/shop/{path}"
        data = body and json.dumps(body).encode()
        request = urllib.request.Request(url, data, headers, method=method)
        with urllib.request.urlopen(request, context=self.tls) as response:
            return json.load(response)

    def list(self, kind):
        return {each["metadata"]["name"]: each for each in self.call("GET", kind)["items"]}

    def keep_syncing(self):
        while True:
            try:
                for manifest in self.list("pods").values():
                    self.sync(manifest)
            except urllib.error.HTTPError as error:
                # A controller has changed the pod since it was listed.
                if error.code not in (404, 409):
                    traceback.print_exc()
            time.sleep(0.3)

    def sync(self, manifest):
        name, uid = manifest["metadata"]["name"], manifest["metadata"]["uid"]
        pod = self.running.get(uid)
        if "deletionTimestamp" in manifest["metadata"]:
            if uid not in self.deleting:
                self.deleting.add(uid)
                threading.Thread(target=self.delete, args=(name, uid, pod), daemon=True).start()
        elif pod:
            self.report(manifest, pod)
        else:
            self.schedule(manifest)

    def schedule(self, manifest):
        name = manifest["metadata"]["name"]
        claims = {
            claim: each["metadata"]["uid"]
            for claim, each in self.list("persistentvolumeclaims").items()
            if "deletionTimestamp" not in each["metadata"]
        }
        wanted = [each.get("persistentVolumeClaim") for each in manifest["spec"].get("volumes", [])]
        if any(each and each["claimName"] not in claims for each in wanted):
            return
        binding = {"metadata": {"name": name}, "target": {"name": "node"}}
        self.call("POST", f"pods/{name}/binding", binding)
        self.node.secrets = {name: each["data"] for name, each in self.list("secrets").items()}
        pod = self.running[manifest["metadata"]["uid"]] = self.node.start(manifest, claims)
        if job := manifest["metadata"]["labels"].get("job-name"):
            (WORK / job).unlink(missing_ok=True)
            (WORK / job).symlink_to(pod.home)

    def report(self, manifest, pod):
        phase = "Running" if pod.thread.is_alive() else "Failed" if pod.exits[-1] else "Succeeded"
        status = manifest["status"]
        known = [each["status"] for each in status["conditions"] if each["type"] == "Ready"]
        if (status["phase"], known) != (phase, [str(pod.ready)]):
            now = time.strftime("%FT%TZ", time.gmtime())
            ready = {"type": "Ready", "status": str(pod.ready), "lastTransitionTime": now}
            change = {"status": {"phase": phase, "conditions": [ready]}}
            self.call("PATCH", f"pods/{pod.name}/status", change)

    def delete(self, name, uid, pod):
        if pod:
            pod.delete()
        try:
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}
            self.call("DELETE", f"pods/{name}", options)
        except urllib.error.HTTPError as error:
            # A pod that has finished goes without waiting for the kubelet.
            if error.code not in (404, 409):
                raise
