import type { Draft } from "../../actions/network/network.ts";
import { client } from "../../api/client.ts";
import { type HostSystem, HostSystemService } from "../../api/gen/pool/v1/system_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { isUp } from "../../display.ts";
import { useLive } from "../../live/index.ts";
import { TextField } from "../../ui/Form.tsx";
import { count, list } from "../../ui/format.ts";
import { Text } from "../../ui/Text.tsx";

interface Properties {
  field: (key: keyof Draft) => { value: string; onChange: (value: string) => void };
}

/** Loads the interfaces of the hosts that respond. */
function useSystems(): HostSystem[] {
  const hosts = useLive(pool => pool.hosts)
    .filter(host => isUp(host) && !host.witness)
    .map(host => host.name);
  const { value = [] } = useQuery(
    signal => Promise.allSettled(hosts.map(ref => client(HostSystemService).show({ ref }, { signal }))),
    hosts,
  );
  return value.flatMap(each => (each.status === "fulfilled" ? [each.value] : []));
}

/** The bridge, or the uplink and VLAN, with the hosts' interfaces as suggestions. */
export function LinkFields({ isVlan, field }: Properties & { isVlan: boolean }) {
  const systems = useSystems();
  const link = field(isVlan ? "uplink" : "bridge");
  const types = isVlan ? ["ethernet", "bond", "bridge"] : ["bridge"];
  const names = [
    ...new Set(
      systems
        .flatMap(system => system.interfaces)
        .filter(each => types.includes(each.linkType))
        .map(each => each.name),
    ),
  ].sort();
  const whereIs = (name: string): string => {
    const missing = systems.filter(system => !system.interfaces.some(each => each.name === name));
    return missing.length > 0
      ? `missing on ${list(missing.map(system => system.host))}`
      : `on ${count(systems.length, "host")}`;
  };
  const found =
    names.length > 0
      ? `The hosts have ${list(names)}.`
      : isVlan
        ? ""
        : "No host has a bridge: run `poold bridge create` on each.";
  return (
    <div className="sizes">
      <TextField
        label={isVlan ? "Uplink" : "Bridge"}
        required
        suggestions={names.map(value => ({ value, label: whereIs(value) }))}
        hint={
          systems.length > 0 && (
            <Text>{link.value ? `${link.value} is ${whereIs(link.value)}. ${found}` : found}</Text>
          )
        }
        {...link}
      />
      {isVlan && <TextField label="VLAN" required inputMode="numeric" {...field("vlan")} />}
    </div>
  );
}

export function RangeFields({ field }: Properties) {
  return (
    <>
      {" "}
      <TextField
        label="Address range"
        hint="For example, 10.20.0.100-10.20.0.199. Leave empty to use the whole subnet."
        {...field("range")}
      />
      <TextField label="Excluded addresses" hint="Separate with spaces." {...field("excluded")} />
    </>
  );
}
