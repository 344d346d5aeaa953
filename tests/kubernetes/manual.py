"""Runs the commands of docs/operations/kubernetes.md as they are written there."""

import os
import re
import time

from control_plane import ControlPlane
from node import WORK, Node
from support import CHART, ROOT, run

PAGE = (ROOT / "docs/operations/kubernetes.md").read_text()
# Only a real kubelet serves exec, attach and logs. Helm gets shorter pauses and smaller segments.
PRELUDE = f"""
accede() {{ "$ACCEDE_TEST_DAEMON" "$@"; }}
helm() {{ command helm "$@" --set minReadySeconds=1,drainSeconds=2,settings.segment_bytes=8MiB; }}
pod() {{
    [[ $1 = deployment/* ]] || {{ echo "$1"; return; }}
    command kubectl get pods -l app.kubernetes.io/component=coordinator \\
        --sort-by=.metadata.creationTimestamp -o 'jsonpath={{.items[-1].metadata.name}}'
}}
kubectl() {{
    case $1 in
        exec) sh "{WORK}/$(pod "$2")/exec" "${{@:4}}" ;;
        attach) cat >"{WORK}/${{3#job/}}/stdin" ;;
        logs) cat "{WORK}/${{2#job/}}/log" ;;
        *) command kubectl "$@" ;;
    esac
}}
"""
UPGRADE = 'helm upgrade accede "$CHART" -f values.yaml'


def shell(script):
    return run("bash", "-euo", "pipefail", "-c", PRELUDE + script)


def recipe(heading, index=0):
    section = PAGE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    began = time.monotonic()
    output = shell(re.findall(r"```sh\n(.*?)```", section, re.S)[index])
    print(f"{heading} [{index}]: {time.monotonic() - began:.0f} s", flush=True)
    return output


def start_cluster() -> Node:
    os.chdir("/run")
    os.environ.update(KUBECONFIG="/run/kubeconfig", CHART=str(CHART), REGISTRY="registry")
    return ControlPlane().node
