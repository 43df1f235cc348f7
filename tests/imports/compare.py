"""Compares `poolctl vm import --dry-run` with other projects' readings of their samples: compare.py DIRECTORY...

The references are the QEMU command lines (.conf.cmd) of proxmox/qemu-server and the .expected files of virt-v2v.
"""
import json
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path


def of_command_line(text: str) -> dict:
    drives = re.findall(r"-device '(?:scsi-(?:hd|block|generic)|ide-hd|virtio-blk-pci),[^']*?,id=([a-z]+\d+)", text)
    dimms = re.findall(r"id=mem-dimm\d+,size=(\d+)M", text)
    return {
        "vcpus": int(re.search(r"-smp '(\d+)", text)[1]),
        "memory_bytes": sum(map(int, [re.search(r"-m '?(?:size=)?(\d+)", text)[1], *dimms])) << 20,
        "firmware": "uefi" if re.search("OVMF|AAVMF", text) else "bios",
        "uuid": next(iter(re.findall(r"type=1,uuid=([0-9a-f-]+)", text)), None),
        "macs": re.findall(r"mac=([0-9a-f:]+)", text.lower()),
        "keys": sorted(drives),
    }


def of_virt_v2v(text: str) -> dict:
    return {
        "vcpus": int(re.search(r"nr vCPUs: (\d+)", text)[1]),
        "memory_bytes": int(re.search(r"memory: (\d+)", text)[1]),
        "firmware": "uefi" if "firmware: uefi" in text else "bios",
        "macs": re.findall(r"mac: ([0-9a-f:]+)", text.lower()),
        "count": len(text.split("disks:")[1].split("removable")[0].strip().splitlines()),
    }


def verdict(path: Path) -> str:
    done = subprocess.run(["poolctl", "vm", "import", "--dry-run", "-o", "json", path], capture_output=True, text=True)
    if done.returncode:
        print(path.name, " ".join((done.stdout + done.stderr).split()))
        return "refused"
    plan = json.loads(done.stdout)
    keys = sorted(disk["disk"] for disk in plan["disks"] if disk["model"])
    plan |= {"keys": keys, "count": len(keys), "macs": [nic["mac"] for nic in plan["nics"]]}
    for reference, read in [(Path(f"{path}.cmd"), of_command_line), (path.with_suffix(".expected"), of_virt_v2v)]:
        # Proxmox starts a template only for backups, and then without its hardware.
        if reference.exists() and reference.stat().st_size and "template: 1" not in path.read_text():
            wrong = {key: (plan[key], value) for key, value in read(reference.read_text()).items() if plan[key] != value}
            if wrong:
                print(path.name, wrong)
            return "MISREAD" if wrong else "read like the reference"
    return "read, without a reference"


counts = Counter(
    (kind, verdict(path))
    for folder in sys.argv[1:]
    for kind in ["*.conf", "*.vmx", "*.xml"]
    for path in sorted(Path(folder).rglob(kind))
)
print(*sorted(counts.items()), sep="\n")
sys.exit(any(result == "MISREAD" for _, result in counts))
