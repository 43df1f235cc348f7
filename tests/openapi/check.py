"""Starts a pool, fills it through a generated client, and fuzzes it with Schemathesis. `run` starts this in its sandbox."""

import contextlib
import json
import os
import subprocess
import sys
import time
from pathlib import Path

import httpx

HERE = Path(__file__).parent
ADDRESS = "127.0.0.1:7443"
START_SECONDS_MAX = 120

# Streams that need not end, which Schemathesis would read forever.
ENDLESS = "Watch|Follow|Screen"
# Calls that would occupy or remove the objects that the other calls need. They are fuzzed last. FinishCa is fuzzed
# before RotateCa: the end of a rotation closes all connections, which Schemathesis counts as an error.
DESTRUCTIVE = "Start|Reboot|Wake|Delete.*|Remove|Replace|Leave|Retire|Cordon|Drain|Rekey|RotateCa"


def start_pool() -> dict[str, str]:
    """Starts a pool of one host, and returns an administrator's token."""
    names = ["--name", "fuzz", "--host-name", "fuzz"]
    subprocess.run(["poold", "init", "--data", "host", "--listen", ADDRESS, "--vm-memory", "512MiB", *names], check=True)
    subprocess.Popen(["poold", "serve", "--data", "host"], stdout=open("poold.log", "w"), stderr=subprocess.STDOUT)
    poolctl = ["poolctl", "--config", "host/admin.toml", "-o", "json"]
    deadline = time.monotonic() + START_SECONDS_MAX
    while b'"up"' not in subprocess.run([*poolctl, "host", "list"], capture_output=True).stdout:
        assert time.monotonic() < deadline, Path("poold.log").read_text()
        time.sleep(0.2)
    return json.loads(subprocess.check_output([*poolctl, "user", "token", "create", "admin", "--role", "admin"]))


def check_generated_client(url: str, token: str) -> None:
    generate = "openapi-python-client generate --path openapi.json --meta none --output-path poold_client"
    subprocess.run(generate.split(), check=True)
    operations = sum(map(len, json.loads(Path("openapi.json").read_text())["paths"].values()))
    generated = len(list(Path("poold_client/api").glob("*/*_service_*.py")))
    assert generated == operations, f"the client has {generated} of {operations} operations"
    subprocess.run([sys.executable, HERE / "client.py", url, token], env=os.environ | {"PYTHONPATH": "."}, check=True)


def fuzz(url: str, token: dict[str, str], selection: list[str]) -> bool:
    command = ["schemathesis", "--config-file", HERE / "schemathesis.toml", "run", "openapi.json", "--url", url]
    variables = {"TOKEN": token["token"], "TOKEN_ID": token["id"], "SCHEMATHESIS_HOOKS": str(HERE / "hooks.py")}
    return subprocess.run([*command, *selection, *sys.argv[1:]], env=os.environ | variables).returncode == 0


def finish_rotation(host: httpx.Client) -> None:
    """Ends the fuzzer's CA rotation. As the manual asks, it repeats a request that has lost its connection."""
    assert host.get("/api/v1/PoolService/Show").json()["ca_rotating"]
    deadline = time.monotonic() + START_SECONDS_MAX
    while time.monotonic() < deadline:
        with contextlib.suppress(httpx.TransportError):
            assert not host.post("/api/v1/PoolService/FinishCa", json={}).is_server_error
            time.sleep(1)
            if not host.get("/api/v1/PoolService/Show").raise_for_status().json()["ca_rotating"]:
                return
    sys.exit("the CA rotation does not finish")


def main() -> None:
    if os.getpid() != 1 or os.getcwd() != "/scratch":
        sys.exit("start this with tests/openapi/run, which isolates the pool")
    token, url = start_pool(), f"https://{ADDRESS}"
    host = httpx.Client(base_url=url, verify=False, timeout=60, headers={"authorization": f"Bearer {token['token']}"})
    Path("openapi.json").write_bytes(host.get("/openapi.json").raise_for_status().content)
    check_generated_client(url, token["token"])
    passed = [
        fuzz(url, token, ["--exclude-path-regex", f"/({ENDLESS}|{DESTRUCTIVE})$"]),
        fuzz(url, token, ["--include-path-regex", f"/({DESTRUCTIVE})$"]),
    ]
    finish_rotation(host)
    log = Path("poold.log").read_text(errors="replace").splitlines()
    panics = [log[number : number + 2] for number, line in enumerate(log) if "panicked" in line]
    assert not panics, panics
    # Without its rights, the fuzzer would have seen only refusals.
    assert host.get("/api/v1/UserService/WhoAmI").raise_for_status().json()["role"] == "admin"
    sys.exit(0 if all(passed) else "Schemathesis has found failures")


main()
