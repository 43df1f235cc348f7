import { useState } from "react";
import { ActionButton, Button } from "../actions/ActionButton.tsx";
import { FaultText } from "../actions/FaultText.tsx";
import { FormDialog } from "../actions/FormDialog.tsx";
import { hasForwards } from "../actions/network/forward.ts";
import {
  commandOf,
  create,
  createCall,
  fieldErrorsOf,
  hasLink,
  type Kind,
  type NewNetwork,
  remove,
} from "../actions/network/network.ts";
import { PRIVATE_DEFAULTS } from "../actions/network/private.ts";
import { client } from "../api/client.ts";
import { NetworkService } from "../api/gen/pool/v1/network_pb.ts";
import type { Network } from "../api/model.ts";
import { usePolledQuery } from "../api/useQuery.ts";
import { whyForeign } from "../display.ts";
import { useLive, useTitle } from "../live/index.ts";
import { useUser } from "../live/session.ts";
import { Choice, Fold, Select, TextField } from "../ui/Form.tsx";
import { count, list } from "../ui/format.ts";
import { Empty, Loading } from "../ui/Notice.tsx";
import { Glyph } from "../ui/State.tsx";
import { Text } from "../ui/Text.tsx";
import { Forwards } from "./networks/Forwards.tsx";
import { PrivateFields } from "./networks/PrivateFields.tsx";
import { Router } from "./networks/Router.tsx";
import { EditNetwork, IPV6, OPEN_HINT } from "./parts/EditNetwork.tsx";
import { LinkFields, RangeFields } from "./parts/NetworkFields.tsx";

const NAT_LIMITS =
  "With NAT, VMs on different hosts cannot reach each other, and outside clients need a port forward. For servers, use another type.";

export default function Networks() {
  useTitle("Networks");
  const newest = useLive(pool => pool.events.find(event => event.kind === "network.changed")?.revision);
  const answer = usePolledQuery(signal => client(NetworkService).list({}, { signal }), [newest]);
  const [isOpen, setOpen] = useState(false);
  const networks = answer.value?.networks;
  const button = (
    <Button
      name="Create network"
      call="NetworkService/Create"
      needs="operator"
      onClick={() => setOpen(true)}
    />
  );
  return (
    <>
      <div className="head">
        <h1>Networks</h1>
        <div className="acts">{networks && networks.length > 0 && button}</div>
      </div>
      <FaultText fault={answer.fault} />
      {!networks && !answer.fault && <Loading />}
      {networks?.length === 0 && (
        <Empty title="No networks" action={button}>
          A bridge or VLAN connects VMs to each other and to your LAN. A private network connects them across
          hosts, behind its own router. NAT needs no preparation.
        </Empty>
      )}
      {networks?.map(network => (
        <NetworkSection
          key={String(network.id)}
          network={network}
          networks={networks}
          onChange={answer.again}
        />
      ))}
      {isOpen && (
        <Create
          networks={networks ?? []}
          onClose={() => {
            setOpen(false);
            answer.again();
          }}
        />
      )}
    </>
  );
}

function kindOf(network: Network): string {
  if (network.kind === "private") return `private, ${network.plain ? "not encrypted" : "encrypted"}`;
  if (network.kind === "vlan") return `VLAN ${network.vlan} on ${network.uplink}`;
  return network.kind === "nat" ? "NAT on each host" : `bridge ${network.bridge}`;
}

interface SectionProperties {
  network: Network;
  networks: readonly Network[];
  onChange: () => void;
}

function NetworkSection({ network, networks, onChange }: SectionProperties) {
  const [isOpen, setOpen] = useState(false);
  const wrong = network.hosts.filter(host => host.state !== "ready");
  return (
    <section>
      <div className="row">
        <div>
          <h2>
            <Text>{network.name}</Text>
          </h2>
          <p className="soft">
            {kindOf(network)}
            {network.subnet ? `, ${network.subnet}` : ", external DHCP"}, {count(network.vms.length, "VM")}
          </p>
        </div>
        <div className="acts">
          <Button
            name="Edit"
            call="NetworkService/Set"
            needs="operator"
            why={whyForeign(network)}
            onClick={() => setOpen(true)}
          />
          <ActionButton action={remove} target={network} />
        </div>
      </div>
      {isOpen && <EditNetwork network={network} networks={networks} onClose={() => setOpen(false)} />}
      <ul className="list" style={{ marginTop: 8 }}>
        {network.kind === "nat" && <li className="soft">{NAT_LIMITS}</li>}
        <Router network={network} />
        {network.warnings.map(warning => (
          <li key={warning}>
            <Glyph tone="warn" /> <Text>{warning}</Text>{" "}
            {warning.includes("--range") && (
              <Button
                name="Reserve a range"
                call="NetworkService/Set"
                needs="operator"
                why={whyForeign(network)}
                onClick={() => setOpen(true)}
              />
            )}
          </li>
        ))}
        {network.kind === "nat" && network.open.length > 0 && (
          <li>
            Allowed destinations: <Text>{network.open.join(", ")}</Text>
          </li>
        )}
        {network.pendingVms.length > 0 && (
          <li>
            New settings apply to these VMs at their next boot: <Text>{list(network.pendingVms)}</Text>
          </li>
        )}
        {wrong.map(host => (
          <li key={host.host}>
            <Glyph tone={host.state === "missing" ? "bad" : "warn"} /> {host.host}:{" "}
            <Text>{host.reason || host.state}</Text>
          </li>
        ))}
        {wrong.length === 0 && (
          <li>
            <Glyph tone="ok" /> Ready on {count(network.hosts.length, "host")}
          </li>
        )}
      </ul>
      {hasForwards(network.kind) && <Forwards network={network} onChange={onChange} />}
    </section>
  );
}

const KINDS = [
  { value: "private", label: "Private", note: "spans all hosts, with its own router" },
  { value: "nat", label: "NAT", note: "for labs: outbound traffic uses the host's address" },
  { value: "bridge", label: "Bridge", note: "must exist on every host" },
  { value: "vlan", label: "VLAN", note: "the uplink must exist on every host" },
];

function Create({ networks, onClose }: { networks: readonly Network[]; onClose: () => void }) {
  const isLimited = Boolean(useUser()?.selector);
  const [draft, setDraft] = useState<NewNetwork>({
    ...PRIVATE_DEFAULTS,
    name: "lab",
    kind: isLimited ? "private" : "nat",
    bridge: "",
    uplink: "",
    vlan: "",
    subnet: isLimited ? "" : "10.20.0.0/24",
    gateway: "",
    dns: "",
    open: "",
    range: "",
    excluded: "",
    ipv6: "lan",
  });
  const isPrivate = draft.kind === "private";
  const fieldErrors = fieldErrorsOf(draft, draft);
  const field = (key: keyof NewNetwork) => ({
    value: draft[key],
    why: draft[key] && fieldErrors[key],
    onChange: (value: string) => setDraft(now => ({ ...now, [key]: value })),
  });
  const change = (kind: string) =>
    setDraft(now => ({ ...now, kind: kind as Kind, subnet: kind === "nat" ? "10.20.0.0/24" : "" }));
  return (
    <FormDialog
      title="Create network"
      verb="Create"
      isReady={Object.keys(fieldErrors).length === 0}
      command={commandOf(draft)}
      call={createCall(draft)}
      submit={meta => create(draft, meta)}
      onClose={onClose}
    >
      <TextField label="Name" required {...field("name")} />
      <Choice
        label="Type"
        options={KINDS.filter(kind => !isLimited || kind.value === "private")}
        value={draft.kind}
        onChange={change}
      />
      {draft.kind === "nat" && (
        <p>
          <Glyph tone="warn" /> {NAT_LIMITS}
        </p>
      )}
      {hasLink(draft.kind) && <LinkFields isVlan={draft.kind === "vlan"} field={field} />}
      <TextField
        label="Subnet"
        required={draft.kind === "nat"}
        hint={
          draft.kind === "nat"
            ? "The pool assigns addresses from this subnet to VMs."
            : isPrivate
              ? "Leave empty to let the pool choose a /24."
              : "Leave empty if the network has its own DHCP server."
        }
        {...field("subnet")}
      />
      {isPrivate && <PrivateFields networks={networks} field={field} />}
      {hasLink(draft.kind) && draft.subnet && <TextField label="Gateway" {...field("gateway")} />}
      {(draft.subnet || isPrivate) && (
        <TextField
          label="DNS servers"
          placeholder={
            draft.kind === "nat" ? "those of the VM's host" : isPrivate ? "those of the hosts" : "none"
          }
          hint="Separate with spaces."
          {...field("dns")}
        />
      )}
      {(draft.subnet || !isPrivate) && (
        <Fold title="Advanced">
          {draft.subnet && <RangeFields field={field} />}
          {draft.kind === "nat" && (
            <TextField label="Allowed destinations" hint={OPEN_HINT} {...field("open")} />
          )}
          {hasLink(draft.kind) && <Select label="IPv6 for guests" options={IPV6} {...field("ipv6")} />}
        </Fold>
      )}
    </FormDialog>
  );
}
