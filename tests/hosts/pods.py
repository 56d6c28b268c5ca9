"""Runs the pods of the rendered chart with `podman kube play`. There is no control plane, so this file provides their volumes and names."""

import copy
import json
import os
import shlex

import yaml
from claviger_tests import TOP, run
from claviger_tests.hosts.machines import Machine
from claviger_tests.kubernetes import write_volume


class Release:
    """The chart in one namespace, with the Secrets that `cert bootstrap` has described in the folder `pki`."""

    def __init__(self, host: Machine, namespace: str, pki: str, values: str):
        self.host, self.namespace = host, namespace
        helm = "helm", "template", "claviger", TOP / "deploy/helm/claviger", "--namespace", namespace, "--values", "-"
        self.templates: dict[str, dict] = {}
        self.files: dict[tuple[str, str], dict[str, bytes]] = {}
        for resource in filter(None, yaml.safe_load_all(run(*helm, input=values))):
            name, spec = resource["metadata"]["name"], resource.get("spec", {})
            if resource["kind"] == "ConfigMap":
                self.files["configMap", name] = {file: text.encode() for file, text in resource["data"].items()}
            elif resource["kind"] in ("StatefulSet", "Deployment", "CronJob"):
                self.templates[name] = spec["jobTemplate"]["spec"] if "jobTemplate" in spec else spec
        for secret in yaml.safe_load((host.home / pki / "kustomization.yaml").read_text())["secretGenerator"]:
            self.add_secret(secret["name"], [f"{pki}/{file}" for file in secret["files"]])

    def add_secret(self, name: str, files: list[str]) -> None:
        self.files["secret", name] = {os.path.basename(file): (self.host.home / file).read_bytes() for file in files}

    def start(self, name: str) -> None:
        """Starts the pod of a StatefulSet, Deployment or CronJob."""
        owner = self.templates[name]
        spec = copy.deepcopy(owner["template"]["spec"])
        (container,) = spec["containers"]
        for claim in (one["metadata"]["name"] for one in owner.get("volumeClaimTemplates", [])):
            spec["volumes"].append(dict(name=claim, persistentVolumeClaim=dict(claimName=f"{claim}-{name}-0")))
        spec["volumes"] = [self._create_volume(name, spec, volume) for volume in spec["volumes"]]
        # Unlike Kubernetes, podman adds writable temporary folders to a read-only root.
        spec["volumes"].append(dict(name="empty", hostPath=dict(path="/mnt")))
        for path in {"/tmp", "/var/tmp"} - {mount["mountPath"] for mount in container["volumeMounts"]}:
            container["volumeMounts"].append(dict(name="empty", mountPath=path, readOnly=True))
        # A test machine may have no cgroup controllers.
        del container["resources"]
        spec["dnsConfig"] = dict(searches=[f"{self.namespace}.svc"], options=[dict(name="ndots", value="5")])
        self.host.write("/opt/pod.json", json.dumps(dict(apiVersion="v1", kind="Pod", metadata=dict(name=name), spec=spec)))
        alias = f":alias={name}-0.{owner['serviceName']}.{self.namespace}.svc" if "serviceName" in owner else ""
        self.host.run(f"""
            sudo podman tag claviger {container["image"]}
            sudo podman network create --ignore --internal --subnet 10.79.0.0/24 pods
            sudo podman kube play --network pods{alias} /opt/pod.json
        """)
        # The host asks the pods' DNS server too, so it needs no port-forward.
        self.host.write("/etc/resolv.conf", "nameserver 10.79.0.1\n")

    def address(self, node: int) -> str:
        return f"claviger-{node}-0.claviger-nodes.{self.namespace}.svc:7001"

    def delete(self, name: str) -> None:
        """Keeps the pod's claims."""
        self.host.run(f"sudo podman pod stop {name}; sudo podman pod rm {name}")

    def container_name(self, name: str) -> str:
        return f"{name}-{self._container(name)['name']}"

    def probe_command(self, name: str) -> str:
        """podman ignores readiness probes, so the test runs them."""
        return f"sudo podman exec {self.container_name(name)} {shlex.join(self._container(name)['readinessProbe']['exec']['command'])}"

    def _container(self, name: str) -> dict:
        return self.templates[name]["template"]["spec"]["containers"][0]

    def _create_volume(self, pod: str, spec: dict, volume: dict) -> dict:
        """A folder of the host, with the owners and modes that a kubelet would set."""
        name = volume.get("persistentVolumeClaim", {}).get("claimName", f"{pod}-{volume['name']}")
        path = f"srv/{self.namespace}/{name}"
        folder, group = self.host.root / path, spec["securityContext"]["fsGroup"]
        if settings := volume.get("projected") or volume.get("secret"):
            files = {}
            for source in settings.get("sources") or [dict(secret=dict(name=settings["secretName"]))]:
                ((kind, wanted),) = source.items()
                files |= self.files[kind, wanted["name"]]
            write_volume(folder, files, settings["defaultMode"], group)
        else:
            for mount in (mount for mount in spec["containers"][0]["volumeMounts"] if mount["name"] == volume["name"]):
                mounted = folder / mount.get("subPath", "")
                mounted.mkdir(parents=True, exist_ok=True)
                os.chown(mounted, 0, group)
                mounted.chmod(0o2775)
        return dict(name=volume["name"], hostPath=dict(path=f"/{path}"))
