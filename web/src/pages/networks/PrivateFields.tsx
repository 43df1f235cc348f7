import { hasLink } from "../../actions/network/network.ts";
import { isLan, type PrivateDraft } from "../../actions/network/private.ts";
import type { Network } from "../../api/model.ts";
import { useLive } from "../../live/index.ts";
import { optionsOf, Select, TextField } from "../../ui/Form.tsx";

const EXITS = [
  { value: "host", label: "Through the router's host" },
  { value: "none", label: "None" },
];
const ENCRYPTION = [
  { value: "encrypted", label: "WireGuard" },
  { value: "plain", label: "None, for a trusted LAN" },
];
const IPV6 = [
  { value: "off", label: "Off" },
  { value: "ula", label: "Unique local addresses" },
  { value: "routed", label: "Routed prefix" },
];

interface Properties {
  networks: readonly Network[];
  field: (key: keyof PrivateDraft) => { value: string; onChange: (value: string) => void };
}

export function PrivateFields({ networks, field }: Properties) {
  const hosts = useLive(pool => pool.hosts).flatMap(host => (host.witness ? [] : host.name));
  const exit = field("exit");
  const lans = networks.flatMap(({ kind, name }) => (hasLink(kind) ? name : []));
  const exits = [...new Set([...lans, exit.value])].filter(isLan);
  return (
    <>
      <Select
        label="Exit"
        hint="With an exit to a bridge or VLAN, the router keeps its address and connections when it moves."
        options={[...EXITS, ...exits.map(value => ({ value, label: `Network ${value}` }))]}
        value={exit.value}
        onChange={value => {
          exit.onChange(value);
          field("exitIp").onChange("");
          field("exitGateway").onChange("");
        }}
      />
      {isLan(exit.value) && (
        <div className="sizes">
          <TextField
            label="Router's address"
            placeholder="automatic"
            hint="Such as 192.0.2.250/24."
            {...field("exitIp")}
          />
          <TextField label="Router's gateway" placeholder="automatic" {...field("exitGateway")} />
        </div>
      )}
      <div className="sizes">
        <Select label="Preferred router host" options={optionsOf(hosts, "Any")} {...field("routerHost")} />
        <Select label="Encryption" options={ENCRYPTION} {...field("encryption")} />
      </div>
      <div className="sizes">
        <Select label="IPv6 for guests" options={IPV6} {...field("ipv6Mode")} />
        {field("ipv6Mode").value === "routed" && (
          <TextField label="IPv6 prefix" placeholder="2001:db8:1::/64" {...field("ipv6Prefix")} />
        )}
      </div>
    </>
  );
}
