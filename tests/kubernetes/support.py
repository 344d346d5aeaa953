"""What all suites share."""

import base64
import json
import os
import subprocess
import time
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[2]
PACKAGING = ROOT / "coordinator/packaging"
CHART = PACKAGING / "helm/accede"
ACCEDE = os.environ["ACCEDE_TEST_DAEMON"]
SERVICE = "accede.shop.svc"

# The least that the chart requires.
BASE = {"image": {"repository": "registry/accede"}, "tls": {"secretName": "accede-tls"}}
CERT_MANAGER = {"tls": {"certManager": {"issuerRef": {"name": "ca"}, "extraNames": ["outside"]}}}
INSECURE = {"tls": {}, "insecure": True}
MONITORED = {
    "serviceMonitor": {"enabled": True, "tokenSecret": "view", "labels": {"release": "metrics"}},
    "alerts": {"enabled": True, "labels": {"release": "metrics"}},
    "networkPolicy": {"scrapers": [{"namespaceSelector": {"matchLabels": {"team": "metrics"}}}]},
}
RECOVER = {"replicas": 0, "recover": {"member": 0, "by": "on-call", "reason": 'a: "b", #c'}}
RESTORE = {"replicas": 0, "restore": True}
STORE = {"store": {"secretName": "accede-store"}}
MOVE = {"replicas": 0, "move": True}
DIGEST = "sha256:" + "0" * 64
SIDECAR = {
    "image": "other",
    "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
}
CUSTOMIZED = {
    "image": {"repository": "registry:5000/accede", "tag": "1", "pullSecrets": ["pull"]},
    "settings": {
        "snapshot_entries": 1000000,
        "saga_callbacks": ["https://a/", "https://b/"],
        "seata_listen": "[::]:8091",
        "insecure_compat_ports": True,
        "log_format": None,
    },
    "storage": {"size": "1Ti", "className": "fast"},
    "service": {
        "type": "LoadBalancer",
        "annotations": {"a": "b"},
        "labels": {"exposed": "yes"},
        "loadBalancerClass": "example.com/internal",
        "loadBalancerSourceRanges": ["10.0.0.0/8"],
        "externalTrafficPolicy": "Local",
    },
    "imagePullSecrets": [{"name": "second"}, "pull"],
    "commonLabels": {"owner": "payments", "app.kubernetes.io/component": "other"},
    "commonAnnotations": {"contact": "on-call", "accede/members": "1"},
    "serviceAccount": {"create": True, "annotations": {"role": "r"}, "automount": True},
    "extraEnv": [{"name": "ACCEDE_RETENTION", "value": "1h"}],
    "extraEnvFrom": [{"secretRef": {"name": "more"}}],
    "securityContext": {"runAsUser": 1000, "readOnlyRootFilesystem": False},
    "affinity": {
        "nodeAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": {
                "nodeSelectorTerms": [{"matchExpressions": [{"key": "a", "operator": "Exists"}]}]
            }
        }
    },
    "schedulerName": "other",
    "dnsConfig": {"options": [{"name": "ndots", "value": "2"}]},
    "hostAliases": [{"ip": "10.0.0.1", "hostnames": ["stock"]}],
    "initContainers": [{"name": "before"} | SIDECAR],
    "extraContainers": [{"name": "beside"} | SIDECAR],
    "clusterDomain": "k8s.internal",
    "ipv6": True,
    "drainSeconds": 0,
    "antiAffinity": "preferred",
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "dedicated", "operator": "Exists"}],
    "topologySpreadConstraints": [
        {
            "maxSkew": 1,
            "topologyKey": "rack",
            "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {},
        }
    ],
    "priorityClassName": "system-cluster-critical",
    "podLabels": {"team": "shop", "app.kubernetes.io/name": "other"},
    "podAnnotations": {"c": "d"},
    "extraVolumes": [{"name": "ca", "configMap": {"name": "ca"}}],
    "extraVolumeMounts": [{"name": "ca", "mountPath": "/ca"}],
}


class CommandError(AssertionError):
    pass


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, **options)
    if done.returncode:
        raise CommandError(f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def helm(*arguments, values):
    return run("helm", *arguments, "--namespace=shop", "-f-", input=json.dumps(BASE | values))


def render(values, release="accede"):
    """The chart's objects, by KIND/NAME."""
    text = helm("template", release, CHART, values=values)
    objects = filter(None, yaml.safe_load_all(text))
    return {f"{each['kind']}/{each['metadata']['name']}": each for each in objects}


def tls_secrets(objects: dict) -> dict:
    """Does cert-manager's work in ./tls. Returns the data of that Secret and of the clients'."""
    certificate = objects["Certificate/accede"]["spec"]
    names = ",".join(set(certificate["dnsNames"]) - {SERVICE})
    run(ACCEDE, "tls", "create", "tls", "--members", SERVICE, "--also", names)
    files = {"ca.crt": "ca.pem", "tls.crt": f"{SERVICE}.pem", "tls.key": f"{SERVICE}.key"}
    tls = {key: base64.b64encode(Path("tls", file).read_bytes()) for key, file in files.items()}
    clients = objects["Secret/accede-clients"]["data"]
    return {certificate["secretName"]: tls, "accede-clients": clients}


def until(what, condition, seconds=60):
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"waited {seconds} s for {what}"
        time.sleep(0.1)
    return result
