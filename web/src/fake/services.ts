import { Code, type ConnectRouter } from "@connectrpc/connect";
import { MOVES_OUT_MAX } from "../api/gen/limits.ts";
import { FiguresService } from "../api/gen/pool/v1/figures_pb.ts";
import { LiveService } from "../api/gen/pool/v1/live_pb.ts";
import { EventService, GroupService, type Host, HostService } from "../api/gen/pool/v1/pool_pb.ts";
import { SessionService } from "../api/gen/pool/v1/session_pb.ts";
import { migrate } from "./migration.ts";
import { missing, refuse } from "./refuse.ts";
import type { Scene } from "./sample.ts";
import type { World } from "./world.ts";

const POINTS = 720;
const STEP_MS = 5000;

export function serveRest(router: ConnectRouter, world: World, scene: Scene): void {
  let isOut = scene === "login";
  const session = {
    id: 3n,
    user: "ann",
    role: "admin",
    createdMs: BigInt(Date.now()),
    usedMs: BigInt(Date.now()),
    isCurrent: true,
  };

  router.service(LiveService, {
    watch: (_, { signal }) => {
      if (isOut) refuse("LOGIN_NEEDED", "", "nobody is logged in", "", Code.Unauthenticated);
      return world.watch(signal);
    },
  });
  router.service(SessionService, {
    login: ({ user: name, password, code }) => {
      if (password !== "correct horse")
        refuse("LOGIN_FAILED", `user ${name}`, "user, password or code is wrong", "", Code.Unauthenticated);
      if (!code) refuse("CODE_MISSING", `user ${name}`, "a code is needed", "", Code.Unauthenticated);
      isOut = false;
      return session;
    },
    logout: () => {
      isOut = true;
      return {};
    },
    list: () => ({ sessions: [session] }),
    end: () => session,
    continue: ({ confirmed }) => ({ ...session, isCurrent: confirmed }),
  });
  router.service(EventService, {
    list: ({ object, limit, beforeRevision }) => {
      const fits = world.events.filter(
        each => (!object || each.object === object) && (!beforeRevision || each.revision < beforeRevision),
      );
      return { revision: world.revision, events: fits.toReversed().slice(0, limit || 1000) };
    },
    audit: () => ({
      records: [
        { revision: 9n, timeMs: BigInt(Date.now()), principal: "ann", action: "vm.start", object: "vm wiki" },
        {
          revision: 10n,
          timeMs: BigInt(Date.now()),
          principal: "ops",
          action: "container.exec",
          object: "vm ingress",
          detail: "sh -c 'echo `id` <b>'",
        },
      ],
    }),
  });
  router.service(FiguresService, {
    history: ({ object, sinceMs }) => {
      const stepMs = sinceMs ? Math.ceil((Date.now() - Number(sinceMs)) / POINTS) : STEP_MS;
      const now = Math.floor(Date.now() / stepMs) * stepMs;
      const vm = world.vm(object.replace(/^vm /, ""));
      const load = (vm ? world.load.get(vm.id) : 30) ?? 20;
      const points = Array.from({ length: POINTS }, (_, at) => {
        const wave = 1 + 0.5 * Math.sin(at / 40) + 0.2 * Math.sin(at / 3);
        const cpuPermille = Math.min(1000, Math.round(load * 8 * wave));
        const mean = {
          cpuPermille,
          memoryBytes: ((vm?.memoryBytes ?? 200n * 1024n ** 3n) * 7n) / 10n,
          diskReadBytesPerS: BigInt(cpuPermille * 9000),
          diskWrittenBytesPerS: BigInt(cpuPermille * 20_000),
          receivedBytesPerS: BigInt(cpuPermille * 7000),
          sentBytesPerS: BigInt(cpuPermille * 12_000),
          deviceReadBytesPerS: BigInt(cpuPermille * 9000),
          deviceWrittenBytesPerS: BigInt(cpuPermille * 60_000),
          linkReceivedBytesPerS: BigInt(cpuPermille * 47_000),
          linkSentBytesPerS: BigInt(cpuPermille * 52_000),
          deviceLatencyUs: BigInt(cpuPermille * 2),
          raftSyncUs: BigInt(cpuPermille * 5),
        };
        return { timeMs: BigInt(now - (POINTS - at) * stepMs), host: vm?.host ?? "", mean };
      });
      // Leave a gap, as if a host had been down for some minutes.
      return { object, stepMs: BigInt(stepMs), points: points.filter((_, at) => at < 300 || at > 340) };
    },
  });
  const groups = [
    { id: 3n, name: "ldap", rule: "apart", strength: "must", vms: ["ldap-1", "ldap-2"], delayS: 0 },
    { id: 4n, name: "lab", rule: "in-order", strength: "must", vms: ["lab-1", "lab-2"], delayS: 30 },
  ];
  router.service(GroupService, {
    list: () => ({ groups }),
    create: ({ name, rule, strength, vms, hosts, delayS = 0 }) => {
      const group = { id: world.id(), name, rule, strength, vms, hosts, delayS };
      groups.push(group);
      world.say("group.changed", `group ${name}`, "created by ann");
      return group;
    },
    set: ({ group: name, name: next, rule, strength, vms, delayS }) => {
      const group = groups.find(each => each.name === name) ?? missing("group", name);
      group.name = next ?? group.name;
      group.rule = rule ?? group.rule;
      group.strength = strength ?? group.strength;
      group.vms = vms?.names ?? group.vms;
      group.delayS = delayS ?? group.delayS;
      world.say("group.changed", `group ${name}`, "changed by ann");
      return group;
    },
  });
  serveHosts(router, world, scene);
}

function serveHosts(router: ConnectRouter, world: World, scene: Scene): void {
  const found = (name: string): Host => world.host(name) ?? missing("host", name);
  const duty = (name: string, next: string): Host => {
    world.say("host.duty", `host ${name}`, `is ${next}`);
    return world.hosts.put({ ...found(name), duty: next });
  };
  const onHost = (name: string) => [...world.vms.all.values()].filter(vm => vm.host === name);
  const stays = (name: string) =>
    onHost(name)
      .filter(vm => vm.name === "warehouse")
      .map(vm => ({
        vm: vm.name,
        reason: "Only h3 has its network.",
        remedy: "Give another host the network “plant”.",
      }));
  const target = (name: string, at: number): string => {
    const others = [...world.hosts.all.values()].filter(host => host.name !== name && host.state === "up");
    return others[at % others.length]?.name ?? "";
  };
  const tokens: { id: bigint; state: string; expiresMs: bigint }[] = [];
  router.service(HostService, {
    createJoinToken: () => {
      const token = { id: world.id(), state: "unused", expiresMs: BigInt(Date.now() + 10_800_000) };
      tokens.push(token);
      return { ...token, token: "pool-join-4f1c" };
    },
    rekey: ({ host }) => {
      found(host);
      return { state: "unused", expiresMs: BigInt(Date.now() + 10_800_000), token: "pool-rekey-7d02" };
    },
    listJoinTokens: () => ({ tokens }),
    revokeJoinToken: ({ id }) => {
      const at = tokens.findIndex(token => token.id === id);
      if (at >= 0) tokens.splice(at, 1);
      return {};
    },
    planDrain: ({ ref }) => {
      const staying = stays(ref);
      const moving = onHost(ref).filter(vm => !staying.some(each => each.vm === vm.name));
      return {
        host: ref,
        moves: moving.map((vm, at) => ({ vm: vm.name, source: ref, target: target(ref, at) })),
        stays: staying,
        volumesShort: 31,
        stopObstacles: scene === "drained" ? ["host h4 is down, so the pool would lose its quorum"] : [],
      };
    },
    drain: ({ host }) => {
      const task = world.addTask("host.drain", `host ${host}`);
      duty(host, "draining");
      const timer = setInterval(() => {
        const staying = stays(host);
        const left = onHost(host).filter(vm => !staying.some(each => each.vm === vm.name));
        const running = left.filter(vm => vm.state === "migrating").length;
        const next = left.find(vm => vm.state === "running");
        if (next && running < MOVES_OUT_MAX) migrate(world, next, target(host, left.length));
        if (left.length > 0) return;
        clearInterval(timer);
        duty(host, staying.length === 0 ? "maintenance" : "cordoned");
        world.endTask(task, staying.map(each => `${each.vm} stays: ${each.reason}`).join(" "));
      }, 500);
      return task;
    },
    restore: ({ host }) => {
      duty(host, "active");
      const task = world.addTask("host.restore", `host ${host}`);
      world.endTask(task);
      return task;
    },
    setLabels: ({ host, set, remove }) => {
      const row = found(host);
      const strange = Object.keys(set).find(key => key !== "zone" && key.toLowerCase() === "zone");
      if (strange) {
        const message = `label \`${strange}\` does not set the zone of the host; the label \`zone\` does`;
        refuse("NOT_THE_ZONE", "", message, "write `zone=NAME`", Code.InvalidArgument);
      }
      const kept = Object.entries({ ...row.labels, ...set }).filter(([key]) => !remove.includes(key));
      const told = kept.map(([key, value]) => `${key}=${value}`).join(", ");
      world.say("host.duty", `host ${host}`, `its labels are now {${told}}`);
      return world.hosts.put({ ...row, labels: Object.fromEntries(kept) });
    },
    cordon: ({ host }) => duty(host, "cordoned"),
    uncordon: ({ host }) => duty(host, "active"),
  });
}
