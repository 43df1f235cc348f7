#!/usr/bin/env python3
"""Compares `poolctl apply --render` with `docker-compose config` for each Compose file below a folder.

Usage: compare.py POOLCTL DOCKER_COMPOSE FOLDER. It needs PyYAML, and exits with 1 if a file is misread,
or refused for a reason that the script does not find in Compose's output.
The expected objects are derived from Compose's output by the rules of docs/compose.md.
"""
import collections
import itertools
import json
import math
import pathlib
import re
import subprocess
import sys

import yaml

# The refusals that the manual documents. Any other counts as a misreading.
UNSUPPORTED = re.compile(
    r"`\w+`(?=.* not supported)|(socket|path) of the host|can't be shared|does not exist|too large to copy"
    r"|not UTF-8|host address|published (only once|twice)|single label|has at most|No such file"
)
UNITS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "MiB": 1 << 20, "GiB": 1 << 30}


def amount(text):
    return sum(float(number) * UNITS[unit] for number, unit in re.findall(r"([\d.]+) ?([a-zA-Z]+)", text))


def pool_name(project, section, key):
    name = project[section][key]["name"]
    return f"{project['name']}-{key}" if name == f"{project['name']}_{key}" else name


def container_name(project, key):
    return project["services"][key].get("container_name") or f"{project['name']}-{key}"


def health(check):
    test = ["NONE"] if check.get("disable") else check.get("test")
    times = {"interval": "30s", "timeout": "30s", "start_period": "0s"}
    return test and {
        "command": ["/bin/sh", "-c"] * (test[0] == "CMD-SHELL") + test[1:],
        "retries": check.get("retries") or 3,
        **{f"{key}_ms": amount(check.get(key, default)) for key, default in times.items()},
    }


def settings(project, service, vm):
    """Yields a subject, its expected value and its actual one, as the next functions do."""
    container, deploy = vm["container"], service.get("deploy", {})
    process, limits = container["process"], deploy.get("resources", {}).get("limits", {})
    yield "image", service.get("image"), container["image"]
    for key in "command", "entrypoint":
        yield key, service.get(key), process[key]
    for key, own in ("user", "user"), ("working_dir", "workdir"), ("stop_signal", "stop_signal"):
        yield key, service.get(key, ""), process[own]
    for name in {*service.get("environment", {}), *process["env"]}:
        yield name, service.get("environment", {}).get(name), process["env"].get(name)
    yield "health", health(service.get("healthcheck", {})), process["health"]
    restart = deploy.get("restart_policy", {}).get("condition") or service.get("restart", "no").split(":")[0]
    synonyms = {"unless-stopped": "always", "any": "always", "none": "no"}
    yield "restart", synonyms.get(restart, restart), container["restart"]
    yield "stop", amount(service.get("stop_grace_period", "")), 1000 * vm.get("stop_timeout_s", 0)
    yield "cpus", math.ceil(float(limits.get("cpus", service.get("cpus", 0)))), vm.get("vcpus", 0)
    if memory := int(limits.get("memory", service.get("mem_limit", 0))):
        yield "memory", max(64, math.ceil(memory / 2**20)) << 20, amount(vm["memory"])
    if "_" not in service.get("hostname", ""):
        yield "hostname", service.get("hostname"), vm.get("hostname")
    for key, value in vm.get("labels", {}).items():
        yield key, service["labels"].get(key), value
    needs = service.get("depends_on", {}).items()
    conditions = {container_name(project, key): it["condition"].split("_")[1] for key, it in needs}
    yield "depends_on", conditions, vm.get("x-depends-on", {})
    secrets = [(it["source"], it.get("target", it["source"]).split("/")[-1]) for it in service.get("secrets", [])]
    entries = [":".join(dict.fromkeys([pool_name(project, "secrets", key), file])) for key, file in secrets]
    yield "secrets", entries, container["secrets"]


def forwards(nic):
    for text in nic["options"]["forwards"]:
        protocol, first, last, guest = re.fullmatch(r"(\w+)/(\d+)(?:-(\d+))?(?::(\d+))?", text).groups()
        yield from ((protocol, port, int(guest or port)) for port in range(int(first), int(last or first) + 1))


def networks(project, key, vm, objects):
    service, nics = project["services"][key], {nic["network"]: nic for nic in vm["nics"]}
    joined = service.get("networks", {})
    is_bridged = service.get("network_mode") == "bridge"
    names = {f"{project['name']}-default"} if is_bridged else {pool_name(project, "networks", it) for it in joined}
    yield "networks", names, set(nics)
    links = [link.split(":") for it in project["services"].values() for link in it.get("links", [])]
    for network, options in joined.items():
        name, options, defined = pool_name(project, "networks", network), options or {}, project["networks"][network]
        aliases = [key, service.get("hostname", key), *options.get("aliases", [])]
        aliases += [link[-1] for link in links if link[0] == key]
        yield "aliases", {it.lower() for it in aliases if "." not in it}, set(nics[name]["options"]["aliases"])
        yield "address", options.get("ipv4_address"), nics[name].get("ip")
        own = objects.get(("Network", name), {})
        yield "external", bool(defined.get("external")), not own
        yield "internal", bool(defined.get("internal")), own.get("exit") == "none"
        yield "subnet", defined.get("ipam", {}).get("config", [{}])[0].get("subnet"), own.get("subnet")
    has_exit = is_bridged or any(not project["networks"][it].get("internal") for it in joined)
    ports = {
        (it["protocol"], int(it["published"].split("-")[0]), it["target"])
        for it in service.get("ports", [])
        if has_exit and it.get("published") and it.get("host_ip") in (None, "0.0.0.0", "::")
    }
    yield "ports", ports, {port for nic in nics.values() for port in forwards(nic)}


NAME_FILES = ("/etc/hosts", "/etc/hostname", "/etc/resolv.conf")


def storage(project, service, container):
    mounts, files, actual = {}, {}, {it["path"]: it for it in container["mounts"]}
    for mount in service.get("volumes", []):
        source, target = mount.get("source"), pathlib.Path(mount["target"])
        if mount["type"] == "tmpfs" or source in ("/etc/localtime", "/etc/timezone"):
            continue
        paths = [pathlib.Path(source), *pathlib.Path(source).rglob("*")] if mount["type"] == "bind" else []
        paths = [it for it in paths if it.is_file() and it.name not in (".gitkeep", ".keep", ".gitignore")]
        if paths and not mount.get("read_only") and str(target) not in NAME_FILES:
            mounts[str(target) if pathlib.Path(source).is_dir() else "/.poold-files"] = False
            continue
        files |= {str(target / it.relative_to(source)): it.read_bytes().decode() for it in paths}
        if not paths:
            mounts[str(target)] = mount.get("read_only", False)
        if mount["type"] == "volume" and source:
            yield "volume", pool_name(project, "volumes", source), actual.get(str(target), {}).get("volume")
    for use in service.get("configs", []):
        config = project["configs"][use["source"]]
        content = config.get("content") or pathlib.Path(config["file"]).read_bytes().decode()
        files[use.get("target", "/" + use["source"])] = content
    yield "mounts", mounts, {path: it["read_only"] for path, it in actual.items()}
    yield "files", files, {it["path"]: it["content"] for it in container["files"]}


def comparisons(project, objects):
    names = {container_name(project, key) for key in project["services"]}
    yield "containers", names, {name for kind, name in objects if kind == "Vm"}
    for key, service in project["services"].items():
        vm = objects["Vm", container_name(project, key)]
        yield from settings(project, service, vm)
        yield from networks(project, key, vm, objects)
        yield from storage(project, service, vm["container"])


class Loader(yaml.SafeLoader):
    """Reads `no` and `1:20` as text, as YAML 1.2 does."""

    yaml_implicit_resolvers = {}


for tag, pattern in ("null", "null$"), ("bool", "(true|false)$"), ("int", r"(0|[1-9]\d*)$"):
    Loader.add_implicit_resolver(f"tag:yaml.org,2002:{tag}", re.compile(pattern), None)


def has_feature(project, directory, feature):
    """Returns whether Compose's reading of a file confirms the reason for a refusal."""
    services = project["services"].values()
    mounts = [mount for it in services for mount in it.get("volumes", []) if "source" in mount]
    binds = [(pathlib.Path(it["source"]), it) for it in mounts if it["type"] == "bind"]
    own = [(path, it) for path, it in binds if path.is_relative_to(directory)]
    outside = {str(path) for path, _ in binds if not path.is_relative_to(directory)}
    sizes = [it.stat().st_size for path, _ in own for it in [path, *path.rglob("*")] if it.is_file()]
    pairs = itertools.permutations([pathlib.Path(it["source"]) for it in mounts], 2)
    confirmed = {
        "`build`": any("image" not in it for it in services),
        "`network_mode`": any(it.get("network_mode") not in (None, "bridge", "none") for it in services),
        "`platform`": any(it.get("platform") not in (None, "linux/amd64") for it in services),
        "path of the host": outside - {"/etc/localtime", "/etc/timezone"},
        "socket of the host": any(path.suffix == ".sock" for path, _ in binds),
        "can't be shared": any(one.is_relative_to(other) for one, other in pairs),
        "does not exist": any(not path.exists() and ("." in path.name or it.get("read_only")) for path, it in own),
        "too large to copy": len(sizes) > 64 or max(sizes, default=0) > 64 << 10 or sum(sizes) > 128 << 10,
    }
    return confirmed.get(feature, any(feature.strip("`") in it for it in services))


def judge(poolctl, compose, file):
    commands = [poolctl, "apply", "--render", "-f", file], [compose, "-f", file, "config", "--format", "json"]
    own, reference = (subprocess.run(it, capture_output=True, text=True, timeout=60) for it in commands)
    if reference.returncode:
        return "invalid for Compose", ["refused too" if own.returncode else "accepted"]
    project = json.loads(reference.stdout.replace("$$", "$"))
    if own.returncode:
        errors = [line for line in own.stderr.splitlines() if re.match(r"error: .*?:\d+: ", line)]
        features = [UNSUPPORTED.search(line) for line in errors]
        if not errors or not all(features):
            return "misread", [own.stderr]
        unconfirmed = {it[0] for it in features if not has_feature(project, file.resolve().parent, it[0])}
        return ("unconfirmed", unconfirmed) if unconfirmed else ("refused", {it[0] for it in features})
    objects = {(it["kind"], it["name"]): it for it in yaml.load_all(own.stdout, Loader)}
    for subject, expected, actual in comparisons(project, objects):
        if expected != actual:
            return "misread", [f"{subject}: expected {expected!r}, got {actual!r}"]
    return "mapped", []


def main(poolctl, compose, folder):
    verdicts, features = collections.Counter(), collections.Counter()
    for file in sorted(pathlib.Path(folder).rglob("*compose.y*ml")):
        verdict, details = judge(poolctl, compose, file)
        print(f"{file}: {verdict}", *sorted(details), sep="; ")
        verdicts[verdict] += 1
        features.update(details if verdict == "refused" else [])
    print(f"{verdicts.total()} files: {dict(verdicts)}\nrefused for: {dict(features.most_common())}")
    return int(not verdicts or "misread" in verdicts or "unconfirmed" in verdicts)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if len(sys.argv) == 4 else __doc__)
