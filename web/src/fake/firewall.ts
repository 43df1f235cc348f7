import { Code, type ConnectRouter } from "@connectrpc/connect";
import { FirewallService } from "../api/gen/pool/v1/firewall_pb.ts";
import { missing, refuse } from "./refuse.ts";
import type { World } from "./world.ts";

function checked(rules: string[]): string[] {
  const wrong = rules.find(rule => !/^(tcp|udp|icmp|any)\b/.test(rule));
  return wrong ? refuse("", "", `\`${wrong}\` is not a service`, "", Code.InvalidArgument) : rules;
}

/** Rule sets apply only by name here, and an explanation ignores peers. */
export function serveFirewall(router: ConnectRouter, world: World): void {
  const web = {
    name: "web",
    inbound: ["tcp/8443", "tcp/22,from=10.20.0.0/16"],
    outbound: ["udp/53"],
    selector: "",
  };
  const sets = world.vm("ingress") ? [web] : [];
  const found = (name: string) => sets.find(each => each.name === name) ?? missing("firewall", name);
  const vmsOf = (name: string) =>
    [...world.vms.all.values()].filter(vm => vm.ruleSets.includes(name)).map(vm => vm.name);
  router.service(FirewallService, {
    list: () => ({ firewalls: sets.map(each => ({ ...each, vms: vmsOf(each.name) })) }),
    create: ({ name, inbound, outbound, selector }) => {
      sets.push({ name, inbound: checked(inbound), outbound: checked(outbound), selector });
      return found(name);
    },
    set: ({ name, inbound, outbound, selector }) => {
      const set = found(name);
      return Object.assign(set, {
        inbound: checked(inbound?.rules ?? set.inbound),
        outbound: checked(outbound?.rules ?? set.outbound),
        selector: selector ?? set.selector,
      });
    },
    delete: ({ name }) => sets.splice(sets.indexOf(found(name)), 1)[0] ?? {},
    explain: ({ to, service }) => {
      const { ruleSets } = world.vm(to) ?? missing("vm", to);
      if (ruleSets.length === 0) return { allowed: true, reasons: [`${to} has no rule set`] };
      const by = ruleSets.find(name => found(name).inbound.includes(service));
      return { allowed: Boolean(by), reasons: [`${by ?? "no rule set"} allows ${service} to ${to}`] };
    },
  });
}
