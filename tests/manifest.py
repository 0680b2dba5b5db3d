"""Plays docs/operating/kubernetes.yml through with real processes, each pod in a network namespace of its own.

It follows what the manifest says of names, start order, probes, variables and volumes, by the rules of Kubernetes: a pod has
its name only while it is ready, unless its service publishes all; and without the policy Parallel, a pod starts only when the
one before it is ready. Images, users, the network policy and the disruption budget are not played.

Usage: unshare --map-root-user --net --mount python3 manifest.py RAFT_KV
"""

import copy
import os
import re
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

Resource = dict[str, Any]
Manifest = dict[tuple[str, str], Resource]

FILES = Path(__file__).parent.parent / "docs/operating"
PROGRAM = Path(sys.argv[1]).resolve()
NETWORK = "10.77.0"
SET, HEADLESS, CLIENTS = ("StatefulSet", "raft-kv"), ("Service", "raft-kv"), ("Service", "raft-kv-clients")


def run(line: str) -> None:
    subprocess.run(line, shell=True, check=True, capture_output=True)


def read(*names: str) -> Manifest:
    found = [resource for name in names for resource in yaml.safe_load_all((FILES / name).read_text())]
    return {(resource["kind"], resource["metadata"]["name"]): resource for resource in found}


@dataclass
class Pod:
    address: str
    process: subprocess.Popen[bytes]
    has_started: bool = False
    is_ready: bool = False

    def passes(self, probe: Resource) -> bool:
        url = f"http://{self.address}:{probe['httpGet']['port']}{probe['httpGet']['path']}"
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            direct.open(url, timeout=probe.get("timeoutSeconds", 1)).close()
        except OSError:
            return False
        return True


class Cluster:
    """The controller of the StatefulSet, the kubelets and the name server."""

    last_address = 1

    def __init__(self, manifest: Manifest, root: Path, hosts: Path) -> None:
        self.manifest, self.root, self.hosts = manifest, root, hosts
        self.spec: Resource = manifest[SET]["spec"]
        self.pods: dict[int, Pod] = {}

    def start(self, name: str, spec: Resource, index: int = 0) -> Pod:
        """Starts the one container of a pod, at an address that no pod has had."""
        container = spec["containers"][0]
        # The secret is one directory for all, and a claim of the StatefulSet one for each pod.
        shared = {volume["name"] for volume in spec.get("volumes", [])}
        places = {
            mount["mountPath"]: self.root / (mount["name"] if mount["name"] in shared else f"{mount['name']}-{name}")
            for mount in container["volumeMounts"]
        }
        for place in places.values():
            place.mkdir(exist_ok=True)
        variables: dict[str, str] = {}
        for source in container.get("envFrom", []):
            variables |= self.manifest.get(("ConfigMap", source["configMapRef"]["name"]), {}).get("data", {})
        fields = {"metadata.labels['apps.kubernetes.io/pod-index']": str(index)}
        for variable in container.get("env", []):
            variables[variable["name"]] = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]

        def filled(text: str) -> str:
            text = re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], text)
            return re.sub(rf"(?<![\w.])({'|'.join(places)})\b", lambda found: str(places[found[1]]), text)

        Cluster.last_address += 1
        address, link = f"{NETWORK}.{self.last_address}", f"pod{self.last_address}"
        inside = f"ip link set lo up && ip address add {address}/24 dev eth0 && ip link set eth0 up"
        script = f'ip link add eth0 type veth peer name {link} netns {os.getpid()} && {inside} && echo && read _ && exec "$@" >&2'
        command = [filled(word) for word in container.get("command", ["raft-kv"]) + container.get("args", [])]
        environment = {key: filled(value) for key, value in variables.items()}
        with (self.root / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(
                ["unshare", "--net", "sh", "-c", script, "-", *command],
                env=environment | {"PATH": f"{PROGRAM.parent}:{os.environ['PATH']}"},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
            )
        assert process.stdin and process.stdout and process.stdout.readline(), "the pod has no network"
        run(f"ip link set {link} master pods up")
        process.stdin.write(b"\n")
        process.stdin.close()
        return Pod(address, process)

    def step(self) -> None:
        template, first = self.spec["template"], self.spec.get("ordinals", {}).get("start", 0)
        for index in range(first, first + self.spec["replicas"]):
            if index not in self.pods:
                self.pods[index] = self.start(f"{SET[1]}-{index}", template["spec"], index)
            if self.spec.get("podManagementPolicy") != "Parallel" and not self.pods[index].is_ready:
                break
        container, names = template["spec"]["containers"][0], ["127.0.0.1 localhost"]
        for index, pod in self.pods.items():
            pod.has_started = pod.has_started or pod.passes(container["startupProbe"])
            assert pod.process.poll() is None, f"pod {index} has ended"
            assert not pod.has_started or any(pod.passes(container["livenessProbe"]) for _ in range(3)), f"pod {index} is killed"
            pod.is_ready = pod.has_started and pod.passes(container["readinessProbe"])
            for key, name in [(HEADLESS, f"{SET[1]}-{index}.{self.spec['serviceName']}"), (CLIENTS, CLIENTS[1])]:
                service = self.manifest[key]["spec"]
                is_selected = service["selector"].items() <= template["metadata"]["labels"].items()
                if is_selected and (pod.is_ready or service.get("publishNotReadyAddresses")):
                    names.append(f"{pod.address} {name}")
        self.hosts.write_text("\n".join(names) + "\n")

    def gets_ready(self, seconds: float) -> bool:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self.step()
            if sum(pod.is_ready for pod in self.pods.values()) == self.spec["replicas"]:
                return True
            time.sleep(0.2)
        return False

    def delete(self, *indexes: int) -> None:
        for index in indexes:
            self.pods[index].process.terminate()
        for index in indexes:
            self.pods.pop(index).process.wait(self.spec["template"]["spec"]["terminationGracePeriodSeconds"])

    def job(self, *command: str) -> str:
        """Runs the pod of the CronJob, with its own command or with this one."""
        spec = copy.deepcopy(self.manifest["CronJob", "raft-kv-backup"]["spec"]["jobTemplate"]["spec"]["template"]["spec"])
        if command:
            spec["containers"][0]["command"] = list(command)
        (self.root / "job.log").write_text("")
        code = self.start("job", spec).process.wait(60)
        printed = (self.root / "job.log").read_text()
        assert code == 0, printed
        return printed


def make_certificate(place: Path) -> None:
    """With the names that docs/deploying.md asks for."""
    place.mkdir()
    new = f"cd {place} && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 30"
    run(f"{new} -subj /CN=ca -keyout ca.key -out ca.crt")
    names = ",".join(f"DNS:{name}" for name in [*(f"raft-kv-{index}.raft-kv" for index in (1, 2, 3)), "raft-kv-clients"])
    leaf = f"-addext basicConstraints=CA:FALSE -addext subjectAltName={names}"
    run(f"{new} -subj /CN=node -CA ca.crt -CAkey ca.key {leaf} -keyout tls.key -out tls.crt")


def serves(cluster: Cluster) -> None:
    make_certificate(cluster.root / "tls")
    assert cluster.gets_ready(90), "no cluster forms"
    cluster.job("raft-kv", "put", "city", "Oslo")
    for indexes in [(3,), (1, 2, 3)]:
        cluster.delete(*indexes)
        assert cluster.gets_ready(90), f"the pods {indexes} do not come back"
    assert cluster.job("raft-kv", "get", "city") == "Oslo\n"
    cluster.job()
    assert "The file is intact" in cluster.job("sh", "-c", "raft-kv restore /backups/*.backup")
    has_tls = ("ConfigMap", "raft-kv-access") in cluster.manifest
    assert has_tls == ("only holders of a certificate" in (cluster.root / "raft-kv-1.log").read_text())


def stays_down(cluster: Cluster) -> None:
    assert not cluster.gets_ready(5), "a cluster has formed, so the play does not follow the rules"


def play(what: str, manifest: Manifest, story: Callable[[Cluster], None], hosts: Path) -> None:
    with tempfile.TemporaryDirectory() as root:
        cluster = Cluster(manifest, Path(root), hosts)
        try:
            story(cluster)
        except Exception:
            for log in Path(root).glob("*.log"):
                print(log.name, *log.read_text().splitlines()[-8:], sep="\n  ")
            raise
        finally:
            for pod in cluster.pods.values():
                pod.process.kill()
                pod.process.wait()
    print(f"manifest: {what}: ok")


def main() -> None:
    links = subprocess.run(["ip", "-oneline", "link", "show", "up"], check=True, capture_output=True).stdout
    assert not links, "this must run in new namespaces, as its usage says"
    run(f"ip link set lo up && ip link add pods type bridge && ip address add {NETWORK}.1/24 dev pods && ip link set pods up")
    with tempfile.NamedTemporaryFile() as file:
        hosts = Path(file.name)
        run(f"mount --bind {hosts} /etc/hosts")
        play("forms, restarts and is backed up", read("kubernetes.yml"), serves, hosts)
        play("the same with TLS", read("kubernetes.yml", "kubernetes-tls.yml"), serves, hosts)
        for key, setting in [(HEADLESS, "publishNotReadyAddresses"), (SET, "podManagementPolicy")]:
            manifest = read("kubernetes.yml")
            del manifest[key]["spec"][setting]
            play(f"does not form without {setting}", manifest, stays_down, hosts)


main()
