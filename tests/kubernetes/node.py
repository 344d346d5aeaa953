"""Runs pod specs as a kubelet would, each in a network namespace on the bridge of hosts.sh."""

import base64
import http.client
import itertools
import json
import os
import re
import shlex
import shutil
import signal
import ssl
import subprocess
import threading
import time
from pathlib import Path

from support import ACCEDE, PACKAGING, run

WORK = Path("/run/node")
IMAGE = dict(re.findall(r"^([A-Z]+) (.*)", (PACKAGING / "Containerfile").read_text(), re.M))
# The kubelet does not verify certificates.
UNVERIFIED = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
UNVERIFIED.check_hostname = False
UNVERIFIED.verify_mode = ssl.CERT_NONE
# The first process of a PID namespace would ignore it. Its exit ends all the others.
signal.signal(signal.SIGTERM, lambda *_: os._exit(143))


def expand(text: str, variables: dict[str, str]) -> str:
    """Replaces each $(NAME), as the kubelet does in variables and arguments."""
    return re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], text)


class Node:
    def __init__(self, secrets, ipv6=False):
        """`secrets` maps the name of each Secret to its data. With `ipv6`, a pod's IP is one."""
        self.secrets, self.ipv6 = secrets, ipv6
        if ipv6:
            run("ip", "address", "add", "fd77::100/64", "dev", "switch", "nodad")
        self.pods = {}
        self.numbers = itertools.count(101)
        self.lock = threading.Lock()
        WORK.mkdir()
        # In place of DNS. Padded and overwritten in place, so that no reader finds it truncated.
        self.hosts = (WORK / "hosts").open("wb", buffering=0)
        self.publish()

    def start(self, manifest, volumes):
        """`volumes` maps the name of each claim to that of its directory."""
        pod = Pod(self, manifest, volumes)
        with self.lock:
            self.pods[pod.name] = pod
        self.publish()
        pod.thread.start()
        return pod

    def endpoints(self):
        with self.lock:
            return [pod for pod in self.pods.values() if pod.is_coordinator and pod.ready]

    def publish(self):
        with self.lock:
            members = [pod for pod in self.pods.values() if pod.is_coordinator]
            lines = [f"{pod.address} {pod.host}\n" for pod in members if pod.host]
            lines += [f"{pod.address} accede.shop.svc\n" for pod in members if pod.ready]
            os.pwrite(self.hosts.fileno(), "".join(lines).encode().ljust(4096, b"\n"), 0)

    def logs(self):
        files = sorted(WORK.glob("pod-*/log"))
        return "\n".join(f"--- {file}\n{file.read_text()[-1500:]}" for file in files)


class Pod:
    """Only containers with Accede's image run. Each new pod has a new address."""

    def __init__(self, node, manifest, volumes):
        self.node, self.volumes = node, volumes
        self.name, self.spec = manifest["metadata"]["name"], manifest["spec"]
        domain = self.spec.get("subdomain")
        self.host = domain and f"{self.name}.{domain}.shop.svc.cluster.local"
        labels = manifest["metadata"].get("labels", {})
        self.is_coordinator = labels.get("app.kubernetes.io/component") == "coordinator"
        containers = self.spec.get("initContainers", []) + self.spec["containers"]
        *self.before, self.container = [each for each in containers if "/accede:" in each["image"]]
        number = next(node.numbers)
        self.network, self.address = f"pod-{number}", f"10.77.0.{number}"
        self.home = WORK / self.network
        (self.home / "root").mkdir(parents=True)
        self.ready, self.exits = False, []
        self.terminating = threading.Event()
        self.thread = threading.Thread(target=self.supervise, daemon=True)
        for command in [
            f"netns add {self.network}",
            f"link add {self.network} master switch up type veth peer wire netns {self.network}",
            f"-n {self.network} address add {self.address}/24 dev wire",
            f"-n {self.network} link set wire up",
            f"-n {self.network} link set lo up",
        ]:
            run("ip", *command.split())
        if node.ipv6:
            self.address = f"fd77::{number}"
            run("ip", *f"-n {self.network} address add {self.address}/64 dev wire nodad".split())
        self.exec = self.write_exec(self.container, "exec")
        (WORK / self.name).unlink(missing_ok=True)
        (WORK / self.name).symlink_to(self.home)

    def environment(self, container):
        found = {}
        for variable in container.get("env", []):
            match variable:
                case {"valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}:
                    value = self.name
                case {"valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}:
                    value = self.address
                case {"valueFrom": {"secretKeyRef": {"name": secret, "key": key}}}:
                    value = base64.b64decode(self.node.secrets[secret][key]).decode()
                case _:
                    value = expand(variable["value"], found)
            found[variable["name"]] = value
        return dict(pair.split("=") for pair in IMAGE["ENV"].split()) | found

    def volume(self, name, group):
        [volume] = [each for each in self.spec["volumes"] if each["name"] == name]
        if claim := volume.get("persistentVolumeClaim"):
            directory = WORK / self.volumes[claim["claimName"]]
            (directory / "lost+found").mkdir(0o700, parents=True, exist_ok=True)
            os.chown(directory, 0, group)
            directory.chmod(0o2775)
            return directory
        directory = self.home / name
        directory.mkdir()
        for key, content in self.node.secrets[volume["secret"]["secretName"]].items():
            (directory / key).write_bytes(base64.b64decode(content))
            os.chown(directory / key, 0, group)
            (directory / key).chmod(volume["secret"]["defaultMode"])
        return directory

    def hosts(self) -> Path:
        """A pod with aliases has only those, since no test needs both."""
        aliases = self.spec.get("hostAliases")
        if not aliases:
            return WORK / "hosts"
        lines = [" ".join([each["ip"], *each["hostnames"]]) + "\n" for each in aliases]
        (self.home / "hosts").write_text("".join(lines))
        return self.home / "hosts"

    def write_exec(self, container: dict, name: str) -> Path:
        """Writes a script that runs its arguments in the container."""
        security = self.spec["securityContext"]
        user, group = IMAGE["USER"].split(":")
        owner = f"{security.get('runAsUser', user)}:{security.get('runAsGroup', group)}"
        mounts = [f"{ACCEDE}:/accede:ro", f"{self.hosts()}:/etc/hosts:ro"]
        for mount in container.get("volumeMounts", []):
            source = self.volume(mount["name"], security["fsGroup"])
            mounts += [f"{source}:{mount['mountPath']}:{'ro' if mount.get('readOnly') else 'rw'}"]
        variables = [f"{key}={value}" for key, value in self.environment(container).items()]
        command = ["ip", "netns", "exec", self.network, "env", "-i", f"PATH={os.environ['PATH']}"]
        command += variables
        command += [str(Path(__file__).with_name("container")), str(self.home / "root")]
        command += [owner, str(security["fsGroup"]), *mounts, "--"]
        (self.home / name).write_text(f'exec {shlex.join(command)} "$@"\n')
        return self.home / name

    def passes(self, probe):
        get = probe["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in self.container.get("ports", [])}
        place = (self.address, ports.get(get["port"], get["port"]))
        timeout = probe.get("timeoutSeconds", 1)
        if get.get("scheme") == "HTTPS":
            connection = http.client.HTTPSConnection(*place, timeout=timeout, context=UNVERIFIED)
        else:
            connection = http.client.HTTPConnection(*place, timeout=timeout)
        try:
            connection.request("GET", get["path"])
            return 200 <= connection.getresponse().status < 400
        except OSError, http.client.HTTPException:
            return False
        finally:
            connection.close()

    def set_ready(self, ready):
        self.ready = ready
        self.node.publish()

    def watch(self, process):
        """Runs the probes until the process exits or the pod is deleted."""
        probes = {kind: probe for kind, probe in self.container.items() if kind.endswith("Probe")}
        due, failures = dict.fromkeys(probes, 0), dict.fromkeys(probes, 0)
        self.set_ready(not probes)
        while process.poll() is None and not self.terminating.wait(0.1):
            for kind in ["startupProbe"] if "startupProbe" in probes else list(probes):
                probe = probes[kind]
                if time.monotonic() < due[kind]:
                    continue
                due[kind] = time.monotonic() + probe.get("periodSeconds", 10)
                failures[kind] = 0 if self.passes(probe) else failures[kind] + 1
                failed = failures[kind] >= probe.get("failureThreshold", 3)
                if kind == "readinessProbe":
                    self.set_ready(not failures[kind] or (self.ready and not failed))
                elif failed:
                    process.kill()
                elif kind == "startupProbe" and not failures[kind]:
                    del probes[kind]
                    self.set_ready("readinessProbe" not in probes)

    def command(self, container: dict, script: Path) -> list:
        variables = self.environment(container)
        arguments = [expand(argument, variables) for argument in container["args"]]
        return ["sh", script, *json.loads(IMAGE["ENTRYPOINT"]), *arguments]

    def supervise(self):
        for container in self.before:
            command = self.command(container, self.write_exec(container, "init"))
            with (self.home / "log").open("a") as log:
                if status := subprocess.call(command, stdout=log, stderr=log):
                    self.exits.append(status)
                    return
        command = self.command(self.container, self.exec)
        if self.container.get("stdin"):
            # In place of kubectl attach, a client writes to this pipe.
            os.mkfifo(self.home / "stdin")
            command = ["sh", "-c", 'exec "$@" <"$0"', self.home / "stdin", *command]
        while True:
            with (self.home / "log").open("a") as log:
                process = subprocess.Popen(command, stdout=log, stderr=log)
            self.watch(process)
            self.set_ready(False)
            if self.terminating.is_set():
                hook = self.container.get("lifecycle", {}).get("preStop")
                time.sleep(hook["sleep"]["seconds"] if hook else 0)
                process.terminate()
            self.exits.append(process.wait(self.spec["terminationGracePeriodSeconds"]))
            if self.spec.get("restartPolicy") == "Never" or self.terminating.wait(1):
                return

    def delete(self):
        self.terminating.set()
        self.thread.join()
        run("ip", "link", "delete", self.network)
        shutil.rmtree(self.home / "root")
        with self.node.lock:
            del self.node.pods[self.name]
        self.node.publish()
