"""Lints, renders and validates the Helm chart, then runs its pods as Docker containers.

tests/kubernetes/run checks the chart on real Kubernetes, which takes too long for CI.

Usage: chart.py IMAGE standalone|failover|cluster GUIDE_COMMAND

GUIDE_COMMAND is the Helm command of docs/guide/install.md, with `template` instead of `install`.
"""

import base64
import contextlib
import os
import pathlib
import re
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
VALUES = {
    "standalone": "",
    "failover": "failover.witness=true",
    "cluster": "cluster.primaries=1,cluster.replicasPerPrimary=2,tls.existingSecret=tls,tls.requireClientCertificates=true",
}


def run(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def render(values):
    """Returns the validated resources by kind. The headless service has the key "Headless", and the witness "Witness".

    The hook that checks the password has the keys "PasswordJob" and "PasswordSecret".
    """
    values = "--set=image.repository={},image.tag={},".format(*IMAGE.split(":")) + values
    run("helm", "lint", "--strict", CHART, values)
    resources = {}
    for resource in filter(None, yaml.safe_load_all(run("helm", "template", "test", CHART, values))):
        if resource["kind"] != "ServiceMonitor":
            kubernetes_validate.validate(resource, "1.33", strict=True)
        is_headless = resource.get("spec", {}).get("clusterIP") == "None"
        is_witness = resource["metadata"]["name"].endswith("-witness")
        kind = "Password" * resource["metadata"]["name"].endswith("-password") + resource["kind"]
        resources["Headless" if is_headless else "Witness" if is_witness else kind] = resource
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
    options += ["--env={name}={value}".format(**variable) for variable in container.get("env", []) if "value" in variable]
    # Each pod runs on a Kubernetes node of its own.
    variables = {"NODE_NAME": f"node-of-{host}", "POD_NAME": host.split(".")[0], "ZONE": "",
                 "METRICS_PASSWORD": "for-metrics"}
    args = [re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], word) for word in container["args"]]
    paths = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    for volume in pod["volumes"]:
        if "secret" in volume:
            source = root / "Secret" / volume["secret"]["secretName"]
        else:
            source = root / "ConfigMap" / volume["configMap"]["name"]
        options.append(f"--volume={source}:{paths[volume['name']]}:ro")
    return run("docker", "run", "-d", "--no-healthcheck", "--entrypoint=", f"--network={NETWORK}",
               f"--network-alias={host}", *options, container["image"], *container["command"], *args)


def port_number(container, name):
    return next(port["containerPort"] for port in container["ports"] if port["name"] == name)


def wait_for_probes(container, name):
    probe = container["readinessProbe"]["httpGet"]
    port = port_number(container, probe["port"])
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


def redis_cli(resources, name, service_port=None, log_in=True):
    """Returns the command for the pod's port behind a port of the service, or else for the node's own port."""
    target = {port["port"]: port["targetPort"] for port in resources["Service"]["spec"]["ports"]}
    container = resources["StatefulSet"]["spec"]["template"]["spec"]["containers"][0]
    offset, own = (100, "redis-tls") if MODE == "cluster" else (0, "redis")
    port = port_number(container, target[service_port + offset] if service_port else own)
    cli = ["docker", "exec", name, "redis-cli", "-p", str(port)]
    if MODE == "cluster":
        tls = "/etc/holdfast/tls"
        cli += ["--tls", "--cacert", f"{tls}/ca.crt", "--cert", f"{tls}/tls.crt", "--key", f"{tls}/tls.key"]
    password = base64.b64decode(resources["Secret"]["data"]["password"])
    return cli + (["--no-auth-warning", "-a", password] if log_in else [])


def wait_for_reply(expected, *command):
    """Retries, because a stalled machine can cause a failover."""
    deadline = time.monotonic() + 180
    while expected not in (reply := run(*command)):
        assert time.monotonic() < deadline, reply
        time.sleep(0.5)


def check_commands(resources, names):
    assert run(*redis_cli(resources, names[-1], 6379, log_in=False), "ping").startswith("NOAUTH")
    cli = redis_cli(resources, names[-1], 6379)
    assert run(*cli, "config", "get", "cluster-failover-time").endswith("5000")
    if MODE != "standalone":
        assert run(*cli, "config", "get", "cluster-primary-wait-time").endswith("300000")
    wait_for_reply("OK", *cli, "-c", "set", "key", "value")
    assert run("docker", "exec", names[0], "as-admin", "redis-cli", "ping") == "PONG"
    if MODE == "cluster":
        for name in names:
            wait_for_reply("value", *redis_cli(resources, name, 6380), "get", "key")


def check_failover(resources, names):
    *data, witness = names
    replica, primary = sorted(data, key=lambda name: run(*redis_cli(resources, name), "role").startswith("master"))
    wait_for_reply("cluster_raft_voters:3", *redis_cli(resources, replica), "cluster", "info")
    cli = [*redis_cli(resources, replica, 6379), "-n", "15"]
    wait_for_reply("OK", *cli, "mset", "a", "first", "b", "second")
    wait_for_reply("cluster_in_sync_replicas:1", *redis_cli(resources, primary), "cluster", "info")
    run("docker", "kill", primary)
    wait_for_reply("first\nsecond", *cli, "mget", "a", "b")
    assert run(*redis_cli(resources, witness), "info", "keyspace") == "# Keyspace"


def check_resize(resources, values, names, root, cleanup):
    """Runs the hook of an upgrade that removes the last pod."""
    smaller = render(f"{values},cluster.replicasPerPrimary=1")
    assert smaller["StatefulSet"]["spec"]["template"] == resources["StatefulSet"]["spec"]["template"], "pods would restart"
    assert not selects(smaller, "Headless", "Job")
    pod = smaller["Job"]["spec"]["template"]["spec"]
    # The service may pick the pod that leaves.
    args = pod["containers"][0]["args"]
    args[args.index("--host=test-holdfast")] = "--host=test-holdfast-2.test-holdfast-pods"
    hook = start_pod(pod, "resize", root)
    cleanup.callback(run, "docker", "rm", "-fv", hook)
    assert run("timeout", "180", "docker", "wait", hook) == "0", run("docker", "logs", hook)
    wait_for_reply("cluster_known_nodes:2", *redis_cli(resources, names[0]), "cluster", "info")
    assert "test-holdfast-2" not in run(*redis_cli(resources, names[0]), "cluster", "nodes")
    wait_for_reply("value", *redis_cli(resources, names[0], 6380), "get", "key")


def check_password_hook(resources, host):
    """A rollback is refused only if it changes the password to one that a running pod rejects."""
    for kind in "PasswordJob", "PasswordSecret":
        assert resources[kind]["metadata"]["annotations"]["helm.sh/hook"] == "pre-rollback"
    assert resources["PasswordSecret"]["data"]["password"] == resources["Secret"]["data"]["password"]
    accepted = base64.b64decode(resources["Secret"]["data"]["password"]).decode()
    container = resources["PasswordJob"]["spec"]["template"]["spec"]["containers"][0]
    for password, installed, target, code in [("dropped", accepted, host, 1), (accepted, "other", host, 0),
                                              ("dropped", "dropped", host, 0), ("dropped", accepted, "down.invalid", 0)]:
        hook = ["docker", "run", "--rm", "--entrypoint=", f"--network={NETWORK}", f"--env=REDISCLI_AUTH={password}",
                f"--env=INSTALLED_PASSWORD={installed}", container["image"], *container["command"], target, "default"]
        assert subprocess.run(hook).returncode == code, (password, installed, target)


def selects(resources, service, stateful_set):
    labels = resources[stateful_set]["spec"]["template"]["metadata"]["labels"]
    return resources[service]["spec"]["selector"].items() <= labels.items()


def check_optional_settings():
    resources = render("mode=cluster,backup.size=1Gi,zones.nodeLabel=rack,serviceMonitor.enabled=true,"
                       "tls.existingSecret=tls,tls.mode=optional,"
                       "extraEnv[0].name=TZ,extraEnv[0].value=UTC,extraVolumes[0].name=keys,"
                       "extraVolumes[0].secret.secretName=keys,extraVolumeMounts[0].name=keys,"
                       "extraVolumeMounts[0].mountPath=/keys")
    pod = resources["StatefulSet"]["spec"]["template"]["spec"]
    container = pod["containers"][0]
    assert {"name": "TZ", "value": "UTC"} in container["env"]
    mounted = {mount["name"] for mount in container["volumeMounts"]}
    assert {"keys", "backups"} <= mounted <= {"data", *(volume["name"] for volume in pod["volumes"])}
    assert {port["port"] for port in resources["Service"]["spec"]["ports"]} == {6379, 6380, 6479, 6480}
    assert "api" not in mounted
    assert resources["PersistentVolumeClaim"]["spec"]["accessModes"] == ["ReadWriteMany"]
    monitor = resources["ServiceMonitor"]["spec"]
    for service in "Headless", "Service":
        is_selected = monitor["selector"]["matchLabels"].items() <= resources[service]["metadata"]["labels"].items()
        assert is_selected == (service == "Headless")
    assert all(login["key"] in resources["Secret"]["data"] for login in monitor["endpoints"][0]["basicAuth"].values())


def main(cleanup):
    if MODE == "standalone":
        check_optional_settings()
    if MODE == "cluster":
        assert "cache-holdfast-5.cache-holdfast-pods" in run("sh", "-c", GUIDE_COMMAND)
    if MODE == "failover":
        default = render("mode=failover")
        assert default["StatefulSet"]["spec"]["replicas"] == 3 and "Witness" not in default
        assert "primaries 1\ncluster-replicas-per-primary 2\n" in default["ConfigMap"]["data"]["shape.conf"]
    values = f"mode={MODE},config=cluster-failover-time 5000,{VALUES[MODE]}"
    resources = render(values)
    assert ("PodDisruptionBudget" in resources) == (MODE != "standalone")
    assert "\nmaxmemory 644245094\n" in resources["ConfigMap"]["data"]["holdfast.conf"]
    own_pods, *others = resources["NetworkPolicy"]["spec"]["ingress"]
    assert own_pods == {"from": [{"podSelector": {"matchLabels": resources["Headless"]["spec"]["selector"]}}]}
    assert [[port["port"] for port in rule["ports"]] for rule in others] == {
        "standalone": [["admin"], ["redis"]],
        "failover": [["admin"], ["redis"], ["standalone"]],
        "cluster": [["redis", "redis-tls"], ["admin"], ["redis-tls"], ["standalone-tls"]],
    }[MODE]
    assert all(list(peer) == ["podSelector"] for rule in others for peer in rule["from"]), "open to other namespaces"
    root = pathlib.Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
    write_volumes(resources, root)
    run("docker", "network", "create", NETWORK)
    cleanup.callback(run, "docker", "network", "rm", NETWORK)

    pods = {}
    for kind in ["StatefulSet", "Witness"] if MODE == "failover" else ["StatefulSet"]:
        spec = resources[kind]["spec"]
        assert spec["serviceName"] == resources["Headless"]["metadata"]["name"]
        assert selects(resources, "Headless", kind) and selects(resources, "Service", kind) == (kind != "Witness")
        for index in range(spec["replicas"]):
            host = f"{resources[kind]['metadata']['name']}-{index}.{spec['serviceName']}"
            name = start_pod(spec["template"]["spec"], host, root)
            cleanup.callback(run, "docker", "rm", "-fv", name)
            pods[name] = spec["template"]["spec"]["containers"][0]
    assert len(pods) == (1 if MODE == "standalone" else 3)
    for name, container in pods.items():
        wait_for_probes(container, name)
    check_commands(resources, list(pods))
    if MODE == "failover":
        check_password_hook(resources, "test-holdfast-0.test-holdfast-pods")
        check_failover(resources, list(pods))
    if MODE == "cluster":
        check_resize(resources, values, list(pods), root, cleanup)


if not shutil.which("helm"):
    sys.exit("Helm is not installed. Install it or micromamba.")
with contextlib.ExitStack() as stack:
    main(stack)
