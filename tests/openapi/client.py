"""Uses the generated client, and leaves objects named `fuzz` for Schemathesis. Usage: client.py URL TOKEN"""

import base64
import io
import json
import sys

from poold_client import AuthenticatedClient, models
from poold_client.api.snapshot_service import snapshot_service_create
from poold_client.api.task_service import task_service_watch_get
from poold_client.api.vm_service import vm_service_create, vm_service_list_get, vm_service_show
from poold_client.api.volume_service import volume_service_create, volume_service_import
from poold_client.types import File

client = AuthenticatedClient(base_url=sys.argv[1], token=sys.argv[2], verify_ssl=False)

request = models.CreateVolumeRequest(meta=models.RequestMeta(request_id="first"), name="fuzz", size_bytes=16 << 20)
volume = volume_service_create.sync(client=client, body=request)
assert isinstance(volume, models.Volume) and volume.size_bytes == 16 << 20, volume
assert volume_service_create.sync(client=client, body=request).id == volume.id

task = snapshot_service_create.sync(client=client, body=models.CreateSnapshotRequest(volume="fuzz", name="fuzz"))
updates = task_service_watch_get.sync_detailed(client=client, id=task.id).content.splitlines()
assert models.Task.from_dict(json.loads(updates[-1])["result"]).state == "done", updates

parts = [
    models.ImportVolumePart(header=models.ImportVolumeHeader(name="disk", size_bytes=16 << 20)),
    models.ImportVolumePart(piece=models.VolumePiece(offset=0, data=base64.b64encode(b"x" * 4096).decode())),
    models.ImportVolumePart(end=models.VolumeEnd()),
]
lines = "\n".join(json.dumps(part.to_dict()) for part in parts)
disk = volume_service_import.sync(client=client, body=File(payload=io.BytesIO(lines.encode())))
assert isinstance(disk, models.Volume), disk

request = models.CreateVmRequest(name="fuzz", vcpus=1, memory_bytes=128 << 20, disks=["disk"])
vm = vm_service_create.sync(client=client, body=request)
assert isinstance(vm, models.Vm), vm
assert [(it.name, it.disks) for it in vm_service_list_get.sync(client=client, page_size=10).vms] == [("fuzz", ["disk"])]

error = vm_service_show.sync(client=client, body=models.VmRef(ref="missing"))
assert isinstance(error, models.Error) and error.reason == "VM_NOT_FOUND", error
print("The generated client works.")
