import { fromBinary } from "@bufbuild/protobuf";
import { Code, ConnectError, type ConnectRouter } from "@connectrpc/connect";
import { DryRunService } from "../api/gen/pool/v1/dry_run_pb.ts";
import { VmService, VolumeService } from "../api/gen/pool/v1/pool_pb.ts";
import { TemplateService } from "../api/gen/pool/v1/template_pb.ts";
import type { Scene } from "./sample.ts";
import type { World } from "./world.ts";

/** Gives samples of each kind of answer. The tests with real hosts check the pool's rules. */
export function serveDryRun(router: ConnectRouter, world: World, scene: Scene): void {
  router.service(DryRunService, {
    run: ({ calls }) => {
      // This scene stands for a host of the previous release.
      if (scene === "imports") throw new ConnectError("", Code.Unimplemented);
      const consequences = [];
      const refusals = [];
      const deletesSnapshots = calls.some(({ method }) => method === "SnapshotService/Delete");
      for (const [call, { method, request }] of calls.entries()) {
        if (method === "VmService/Delete" || method === "VmService/DeleteWithDisks") {
          const { vm } = fromBinary(VmService.method.delete.input, request);
          const effect = method === "VmService/Delete" ? "kept" : "deleted";
          for (const disk of world.vm(vm)?.disks ?? [])
            consequences.push({ object: `volume ${disk}`, effect, text: `is ${effect}` });
        } else if (method === "VolumeService/Delete") {
          const { volume } = fromBinary(VolumeService.method.delete.input, request);
          if (deletesSnapshots || !world.volume(volume)?.snapshots.length) continue;
          const detail = { reason: "VOLUME_HAS_SNAPSHOTS" };
          refusals.push({
            call,
            code: Code.FailedPrecondition,
            message: `volume ${volume} has snapshots`,
            detail,
          });
        } else if (method === "TemplateService/Create") {
          const name = fromBinary(TemplateService.method.create.input, request).template?.name;
          if (name === "debian-12")
            consequences.push({ object: `template ${name}`, effect: "warning", text: "gets version 2" });
        }
      }
      return { consequences, refusals };
    },
  });
}
