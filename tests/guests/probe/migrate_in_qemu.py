#!/usr/bin/python3
"""Migrates the probe guest between plain QEMU processes with an emulated CPU, and fails if it reports an error.

This tells a fault of the emulator from one of poold. All threads share one CPU, and the vCPU has the lowest priority, so
that the migration thread often preempts it.
"""

import argparse
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

TIMEOUT_SECONDS = 120
# Time for which a migration runs further rounds, before it may pause the guest.
PRE_COPY_SECONDS = 0.5
GUEST_CMDLINE = "wss=8M disk=0"
# The memory size includes the 8 KiB that a pool adds under TCG.
QEMU = "qemu-system-x86_64 -accel tcg -machine q35,smm=off -m 65544K -nodefaults -display none"


def wait(what: str, is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not is_done():
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting until {what}")
        time.sleep(0.02)


class Qemu:
    """A QEMU process and its QMP connection."""

    def __init__(self, probe: Path, console: Path, *options: str) -> None:
        ours, theirs = socket.socketpair()
        command = [*QEMU.split(), "-kernel", str(probe), "-append", GUEST_CMDLINE, *options]
        command += ["-chardev", f"file,id=console,path={console},append=on", "-serial", "chardev:console"]
        command += ["-chardev", f"socket,id=qmp,fd={theirs.fileno()}", "-mon", "qmp,mode=control"]
        with theirs:
            self.process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command], pass_fds=[theirs.fileno()])
        ours.settimeout(TIMEOUT_SECONDS)
        self.qmp = ours.makefile("rw")
        self.call("qmp_capabilities")
        self.call("migrate-set-parameters", {"max-bandwidth": 1 << 34, "downtime-limit": 1})
        os.setpriority(os.PRIO_PROCESS, self.call("query-cpus-fast")[0]["thread-id"], 19)

    def call(self, command: str, arguments: dict[str, object] | None = None) -> Any:
        print(json.dumps({"execute": command, "arguments": arguments or {}}), file=self.qmp, flush=True)
        for reply in map(json.loads, self.qmp):
            if "error" in reply:
                sys.exit(f"QEMU rejected {command}: {reply['error']}")
            if "return" in reply:
                return reply["return"]
        sys.exit(f"QEMU exited during {command}")

    def migrate(self, uri: str) -> None:
        self.call("migrate", {"uri": uri})
        forced_at = time.monotonic() + PRE_COPY_SECONDS

        def is_complete() -> bool:
            if time.monotonic() > forced_at:
                self.call("migrate-set-parameters", {"downtime-limit": 1000})
            return bool(self.call("query-migrate")["status"] == "completed")

        wait("the migration completes", is_complete)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


def wait_for_beats(console: Path) -> None:
    """Waits until the guest has checked its whole working set, which it does between two heartbeats."""
    before = console.read_text().count("PROBE beat=")
    wait("the guest runs", lambda: console.read_text().count("PROBE beat=") >= before + 2)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("probe", type=Path)
    parser.add_argument("--migrations", type=int, default=1000)
    arguments = parser.parse_args()
    os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
    with tempfile.TemporaryDirectory() as directory:
        console = Path(directory, "console")
        guest = Qemu(arguments.probe, console)
        wait_for_beats(console)
        for number in range(arguments.migrations):
            uri = f"unix:{directory}/{number}.socket"
            source, guest = guest, Qemu(arguments.probe, console, "-incoming", uri)
            source.migrate(uri)
            wait("the target resumes", lambda: guest.call("query-status")["running"])
            source.kill()
        wait_for_beats(console)
        guest.kill()
        errors = [line for line in console.read_text().splitlines() if "PROBE ERROR" in line]
    print(*errors, f"{len(errors)} errors in {arguments.migrations} migrations", sep="\n")
    return 1 if errors else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except OSError as error:
        sys.exit(f"can't control QEMU: {error}")
