import { isMessage } from "@bufbuild/protobuf";
import type { ConnectRouter } from "@connectrpc/connect";
import type { Labelled } from "../actions/metadata/metadata.ts";
import { MetadataService } from "../api/gen/pool/v1/metadata_pb.ts";
import { VmSchema, VolumeSchema } from "../api/gen/pool/v1/pool_pb.ts";
import { SshKeyService } from "../api/gen/pool/v1/ssh_key_pb.ts";
import { missing } from "./refuse.ts";
import type { World } from "./world.ts";

/** Serves the metadata of VMs, volumes and templates, and the saved SSH keys. */
export function serveMetadata(router: ConnectRouter, world: World, templates: Labelled[]): void {
  router.service(MetadataService, {
    set: request => {
      const { case: kind = "vm", value: name = "" } = request.object;
      const rows = { vm: world.vms.all, volume: world.volumes.all, template: templates }[kind];
      const row = [...rows.values()].find(each => each.name === name) ?? missing(kind, name);
      const labels = { ...row.labels, ...request.labels };
      for (const key of request.removeLabels) delete labels[key];
      const metadata = {
        labels,
        description: request.description ?? row.description,
        protected: request.protected ?? row.protected,
      };
      if (isMessage(row, VmSchema)) world.vms.put({ ...row, ...metadata });
      else if (isMessage(row, VolumeSchema)) world.volumes.put({ ...row, ...metadata });
      else Object.assign(row, metadata);
      return metadata;
    },
  });
  const fingerprint = "SHA256:q3Zr0kVt8mYc1uHn5bXe7wLd2sJf9aPg4oNi6yTxCvE";
  let keys = [{ name: "ann-laptop", key: `ssh-ed25519 ${"B".repeat(68)}`, fingerprint }];
  router.service(SshKeyService, {
    list: () => ({ keys }),
    add: ({ name, key }) => {
      keys.push({ name, key, fingerprint });
      return { name, key, fingerprint };
    },
    delete: ({ name }) => {
      keys = keys.filter(key => key.name !== name);
      return { name };
    },
  });
}
