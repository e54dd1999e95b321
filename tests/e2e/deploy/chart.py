"""Lints, renders and validates the Helm chart, then runs its pods as Docker containers.

Usage: chart.py IMAGE standalone|cluster GUIDE_COMMAND

GUIDE_COMMAND is the Helm command of docs/guide/install.md, with `template` instead of `install`.
"""

import base64
import contextlib
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time

import kubernetes_validate
import yaml

IMAGE, MODE, GUIDE_COMMAND = sys.argv[1:]
CHART = "deploy/helm/holdfast"
NETWORK = f"holdfast-chart-{os.getpid()}"
CLUSTER_VALUES = "cluster.primaries=1,cluster.replicasPerPrimary=2,tls.existingSecret=tls,tls.requireClientCertificates=true"


def run(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def render(values):
    """Returns the validated resources by kind. The headless service has the key "Headless"."""
    values = "--set=image.repository={},image.tag={},".format(*IMAGE.split(":")) + values
    run("helm", "lint", "--strict", CHART, values)
    resources = {}
    for resource in filter(None, yaml.safe_load_all(run("helm", "template", "test", CHART, values))):
        kubernetes_validate.validate(resource, "1.33", strict=True)
        is_headless = resource.get("spec", {}).get("clusterIP") == "None"
        resources["Headless" if is_headless else resource["kind"]] = resource
    return resources


def write_volumes(resources, root):
    for kind, decode in ("ConfigMap", str.encode), ("Secret", base64.b64decode):
        directory = root / kind / resources[kind]["metadata"]["name"]
        directory.mkdir(parents=True)
        for key, value in resources[kind]["data"].items():
            (directory / key).write_bytes(decode(value))
    tls = root / "Secret/tls"
    tls.mkdir()
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes".split()
    run(*request, "-subj", "/CN=ca", "-keyout", root / "ca.key", "-out", tls / "ca.crt")
    run(*request, "-subj", "/CN=node", "-keyout", tls / "tls.key", "-out", tls / "tls.crt",
        "-CA", tls / "ca.crt", "-CAkey", root / "ca.key", "-addext", "basicConstraints=CA:FALSE")
    run("chmod", "-R", "a+rX", root)


def start_pod(pod, host, root):
    container = pod["containers"][0]
    options = ["--user={runAsUser}:{runAsGroup}".format(**pod["securityContext"]), "--read-only", "--cap-drop=ALL"]
    options += ["--env={name}={value}".format(**variable) for variable in container["env"] if "value" in variable]
    # Each pod runs on a Kubernetes node of its own.
    args = [word.replace("$(NODE_NAME)", f"node-of-{host}") for word in container.get("args", [])]
    paths = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    for volume in pod["volumes"]:
        if "secret" in volume:
            source = root / "Secret" / volume["secret"]["secretName"]
        else:
            source = root / "ConfigMap" / volume["configMap"]["name"]
        options.append(f"--volume={source}:{paths[volume['name']]}:ro")
    return run("docker", "run", "-d", "--no-healthcheck", "--entrypoint=", f"--network={NETWORK}",
               f"--network-alias={host}", *options, container["image"], *container["command"], *args)


def wait_for_probes(container, name):
    probe = container["readinessProbe"]["httpGet"]
    port = next(port["containerPort"] for port in container["ports"] if port["name"] == probe["port"])
    address = run("docker", "inspect", "-f", "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", name)
    url = f"{probe['scheme']}://{address}:{port}{probe['path']}"
    deadline = time.monotonic() + 180
    while subprocess.run(["curl", "-fsk", "-m", "10", "--noproxy", "*", url]).returncode:
        assert address and time.monotonic() < deadline, f"{url} is not ready: {run('docker', 'logs', name)}"
        time.sleep(0.5)
    run("docker", "exec", name, *container["livenessProbe"]["exec"]["command"], "--timeout-ms=60000")
    # In an IPv6-only cluster, the probe uses the pod's IPv6 address.
    if os.path.exists("/proc/net/tcp6"):
        assert f"{'0' * 32}:{port:04X}" in run("docker", "exec", name, "cat", "/proc/net/tcp6")


def check_commands(resources, name):
    cli = ["docker", "exec", name, "redis-cli", "-c"]
    if MODE == "cluster":
        tls = "/etc/holdfast/tls"
        cli += ["--tls", "--cacert", f"{tls}/ca.crt", "--cert", f"{tls}/tls.crt", "--key", f"{tls}/tls.key"]
    assert run(*cli, "ping").startswith("NOAUTH")
    cli += ["--no-auth-warning", "-a", base64.b64decode(resources["Secret"]["data"]["password"])]
    assert run(*cli, "config", "get", "cluster-failover-time").endswith("5000")
    # A stalled machine can cause a failover, so retry.
    deadline = time.monotonic() + 180
    while (reply := run(*cli, "set", "key", "value")) != "OK":
        assert time.monotonic() < deadline, reply
        time.sleep(0.5)


def main(cleanup):
    if MODE == "cluster":
        assert "cache-holdfast-5.cache-holdfast-pods" in run("sh", "-c", GUIDE_COMMAND)
    resources = render(f"mode={MODE},config=cluster-failover-time 5000," + (CLUSTER_VALUES if MODE == "cluster" else ""))
    assert ("PodDisruptionBudget" in resources) == (MODE == "cluster")
    assert "\nmaxmemory 644245094\n" in resources["ConfigMap"]["data"]["holdfast.conf"]
    own_pods, *others = resources["NetworkPolicy"]["spec"]["ingress"]
    assert own_pods == {"from": [{"podSelector": resources["StatefulSet"]["spec"]["selector"]}]}
    assert [rule["ports"] for rule in others] == [[{"port": "admin"}], [{"port": "redis"}]]
    root = pathlib.Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
    write_volumes(resources, root)
    run("docker", "network", "create", NETWORK)
    cleanup.callback(run, "docker", "network", "rm", NETWORK)

    spec = resources["StatefulSet"]["spec"]
    assert spec["serviceName"] == resources["Headless"]["metadata"]["name"]
    pod, names = spec["template"]["spec"], []
    for index in range(spec["replicas"]):
        host = f"{resources['StatefulSet']['metadata']['name']}-{index}.{spec['serviceName']}"
        names.append(start_pod(pod, host, root))
        cleanup.callback(run, "docker", "rm", "-fv", names[-1])
    for name in names:
        wait_for_probes(pod["containers"][0], name)
    check_commands(resources, names[-1])


if not shutil.which("helm"):
    sys.exit("Helm is not installed. Install it or micromamba.")
with contextlib.ExitStack() as stack:
    main(stack)
