"""Writes a Proxmox backup with shuffled clusters to standard output: vma.py CONFIGURATION DEVICE=FILE..."""
import hashlib
import random
import struct
import sys
from pathlib import Path

UUID, BLOCK, CLUSTER = bytes(range(16)), 4096, 65536
header, blobs = bytearray(12288), bytearray(1)


def blob(data: bytes) -> int:
    blobs.extend(struct.pack("<H", len(data)) + data)
    return len(blobs) - len(data) - 2


def write(head: bytes, checksum_at: int, data: bytes = b"") -> None:
    sys.stdout.buffer.write(head[:checksum_at] + hashlib.md5(head).digest() + head[checksum_at + 16 :] + data)


struct.pack_into(">I", header, 2044, blob(b"qemu-server.conf\0"))
struct.pack_into(">I", header, 3068, blob(Path(sys.argv[1]).read_bytes()))
clusters = []
for device, argument in enumerate(sys.argv[2:], 1):
    name, path = argument.split("=")
    disk = Path(path).read_bytes()
    struct.pack_into(">I4xQ", header, 4096 + 32 * device, blob(f"drive-{name}\0".encode()), len(disk))
    clusters += [(device, at // CLUSTER, disk[at : at + CLUSTER]) for at in range(0, len(disk), CLUSTER)]
blobs.extend(bytes(-len(blobs) % 512))
struct.pack_into(">4sI16s24xIII", header, 0, b"VMA", 1, UUID, len(header), len(blobs), len(header) + len(blobs))
write(header + blobs, 32)
random.Random(1).shuffle(clusters)
for first in range(0, len(clusters), 59):
    entries, data = b"", b""
    for device, number, content in clusters[first : first + 59]:
        blocks = [content[at : at + BLOCK].ljust(BLOCK, b"\0") for at in range(0, CLUSTER, BLOCK)]
        entries += struct.pack(">HxBI", sum(any(block) << bit for bit, block in enumerate(blocks)), device, number)
        data += b"".join(filter(any, blocks))
    write((struct.pack(">4s2xH16s16x", b"VMAE", len(data) // BLOCK, UUID) + entries).ljust(512, b"\0"), 24, data)
