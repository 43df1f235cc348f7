import { create } from "@bufbuild/protobuf";
import type { ConnectRouter } from "@connectrpc/connect";
import type { NotificationChannelRequest, Silence } from "../api/gen/pool/v1/notification_pb.ts";
import {
  NotificationChannelSchema,
  NotificationService,
  SilenceSchema,
  SilenceService,
} from "../api/gen/pool/v1/notification_pb.ts";
import { TaskService } from "../api/gen/pool/v1/pool_pb.ts";
import { HostSystemService } from "../api/gen/pool/v1/system_pb.ts";
import { missing } from "./refuse.ts";
import type { World } from "./world.ts";

const LOG = "2026-03-02T09:14:07Z  INFO poold: listening\n2026-03-02T09:14:09Z  INFO poold: joined the pool";

export function serveMonitoring(router: ConnectRouter, world: World): void {
  const spec = { mail: { server: "mail.example.org", from: "pool@example.org", to: ["ops@example.org"] } };
  let channels = [
    create(NotificationChannelSchema, { name: "on-call", spec, destination: "ops@example.org" }),
  ];
  const remove = ({ name }: { name: string }) => {
    channels = channels.filter(each => each.name !== name);
    return {};
  };
  const put = ({ name, spec }: NotificationChannelRequest) => {
    remove({ name });
    channels.push(
      create(NotificationChannelSchema, {
        name,
        spec,
        destination: spec?.mail?.to.join(", ") ?? "chat.example.org",
      }),
    );
    return {};
  };
  router.service(NotificationService, {
    list: () => ({ channels }),
    create: put,
    set: put,
    test: () => ({}),
    delete: remove,
  });

  let silences: Silence[] = [];
  router.service(SilenceService, {
    list: () => ({ silences }),
    create: ({ alert, object, comment, durationMs }) => {
      const endsMs = BigInt(Date.now()) + durationMs;
      const warning = object.startsWith("vm ") && !world.vm(object.slice(3)) ? `there is no ${object}` : "";
      silences.push(
        create(SilenceSchema, { id: world.id(), alert, object, comment, principal: "ann", endsMs, warning }),
      );
      return {};
    },
    delete: ({ id }) => {
      silences = silences.filter(each => each.id !== id);
      return {};
    },
  });

  // The stream no longer has this task.
  const endedMs = BigInt(Date.now() - 3_600_000);
  const old = {
    id: 1n,
    kind: "vm.start",
    state: "failed",
    objects: ["vm kiosk"],
    principal: "user-ops",
    error: "no host has enough free memory",
    createdMs: endedMs - 1200n,
    endedMs,
  };
  router.service(TaskService, {
    list: () => ({ tasks: [old, ...world.tasks.all.values()] }),
    async *watch({ id }) {
      while (world.tasks.all.get(id)?.state === "running")
        await new Promise(resolve => setTimeout(resolve, 50));
      yield world.tasks.all.get(id) ?? missing("task", String(id));
    },
  });

  const link = { up: true, mac: "02:00:5e:10:00:01", mtu: 1500 };
  router.service(HostSystemService, {
    show: ({ ref }) => ({
      host: ref,
      cpuModel: "AMD EPYC 7313 16-Core Processor",
      os: "Debian GNU/Linux 12 (bookworm)",
      kernel: "6.1.0-28-amd64",
      uptimeS: 3_500_000n,
      interfaces: [
        { ...link, name: "br0", linkType: "bridge", addresses: ["192.0.2.1/24"] },
        { ...link, name: "eth0", linkType: "ethernet", mbitPerS: 10_000, master: "br0" },
      ],
    }),
    log: () => ({ text: LOG }),
  });
}
