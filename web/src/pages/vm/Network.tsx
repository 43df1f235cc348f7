import { useState } from "react";
import { Link } from "react-router";
import { DialogButton } from "../../actions/DialogButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { FormDialog } from "../../actions/FormDialog.tsx";
import { attach, attachCommandOf } from "../../actions/network/firewall.ts";
import { type Draft, draftOf, isFixed } from "../../actions/network/nic.ts";
import { client } from "../../api/client.ts";
import { FirewallService } from "../../api/gen/pool/v1/firewall_pb.ts";
import type { Nic, NicFilterStats } from "../../api/gen/pool/v1/network_pb.ts";
import { VmService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Vm } from "../../api/model.ts";
import { usePolledQuery, useQuery } from "../../api/useQuery.ts";
import { count } from "../../ui/format.ts";
import { NamePicker } from "../../ui/NamePicker.tsx";
import { Loading } from "../../ui/Notice.tsx";
import { Records } from "../../ui/Records.tsx";
import { Lines, Text } from "../../ui/Text.tsx";
import { Facts } from "../parts/Facts.tsx";
import { type DialogProperties, EditNic, LABELS } from "./EditNic.tsx";
import { isSameNic, Pending } from "./Pending.tsx";

/** A VM's rule sets, and the options and counters of its NICs. */
export default function Network({ vm: { name, state } }: { vm: Vm }) {
  const {
    value: vm,
    fault,
    again,
  } = usePolledQuery(signal => client(VmService).show({ ref: name }, { signal }), [name, state]);
  if (!vm) return fault ? <FaultText fault={fault} /> : <Loading />;
  const nics = vm.spec?.nics ?? vm.nics;
  const ruleSets = vm.ruleSets.map(each =>
    vm.spec?.firewall?.names.includes(each) ? each : `${each} (by selector)`,
  );
  return (
    <>
      <FaultText fault={fault} />
      <Pending vm={vm} />
      <section>
        <div className="row title">
          <h2>Firewall</h2>
          <DialogButton name="Select rule sets" call="VmService/Set" needs="operator">
            {close => <Attach vm={vm} onChange={again} onClose={close} />}
          </DialogButton>
        </div>
        {ruleSets.length === 0 ? (
          <p className="soft">No rule sets, so all ports are open.</p>
        ) : (
          <Link to="/firewall">
            <Text>{ruleSets.join(", ")}</Text>
          </Link>
        )}
      </section>
      {nics.length === 0 && <p className="soft">No NICs. Add one on the Settings tab.</p>}
      {nics.map(nic => {
        const present = vm.nics.find(each => isSameNic(each, nic));
        return (
          <section key={nic.mac}>
            <div className="row title">
              <h2>
                NIC on <Text>{nic.network}</Text>
              </h2>
              <DialogButton name="Edit NIC" call="VmService/Set" needs="operator">
                {close => <EditNic vm={vm} nic={nic} onChange={again} onClose={close} />}
              </DialogButton>
            </div>
            {!present && <p className="soft">The guest does not have this NIC yet.</p>}
            <NicFacts nic={nic} present={present ?? nic} />
            {present?.filter && <Drops filter={present.filter} />}
          </section>
        );
      })}
    </>
  );
}

/** `nic` is the configuration, and `present` is what the guest has now. */
function NicFacts({ nic, present }: { nic: Nic; present: Nic }) {
  const { net: _, mac, ip, ...options } = draftOf(nic);
  const { connections, refused = [] } = present.filter ?? {};
  const texts: (readonly [string, string])[] = [
    [LABELS.mac, mac],
    ["Address", [present.ip, ...present.guestAddresses].filter(Boolean).join(", ")],
    [LABELS.ip, isFixed(ip) ? `fixed, ${ip}` : ip],
    ...Object.entries(options).map(([key, text]) => [LABELS[key as keyof Draft], text] as const),
  ];
  return (
    <Facts
      facts={[
        ...texts.map(([name, text]) => [name, text && <Text key={name}>{text}</Text>] as const),
        ["Tracked connections", connections || ""],
        ["Last refused packets", refused.length > 0 && <Lines key="refused" lines={refused} />],
      ]}
    />
  );
}

const Drops = ({ filter }: { filter: NicFilterStats }) => (
  <div style={{ marginTop: 12 }}>
    <Records
      label="Dropped frames"
      rows={filter.dropped}
      id={each => each.reason}
      fields={[
        { head: "Dropped", cell: each => count(Number(each.frames), "frame") },
        { head: "Reason", cell: each => <Text>{each.reason}</Text> },
        { head: "Allow with", cell: each => <Text>{each.allowedBy || "none"}</Text> },
      ]}
      empty="No dropped frames since the VM started or last migrated."
    />
  </div>
);

function Attach({ vm, onChange, onClose }: DialogProperties) {
  const { value, fault } = useQuery(signal => client(FirewallService).list({}, { signal }), []);
  const [before] = useState(vm.spec?.firewall?.names.join(" ") ?? "");
  const [names, setNames] = useState(before);
  return (
    <FormDialog
      title={`Firewall of ${vm.name}`}
      verb="Save"
      isReady={names !== before}
      command={attachCommandOf(vm.name, names)}
      submit={meta => attach(vm.name, before, names, meta).finally(onChange)}
      onClose={onClose}
    >
      <p>
        Connections that no rule allows end at once, including SSH. Rule sets whose selector matches the VM
        always apply.
      </p>
      <FaultText fault={fault} />
      <NamePicker
        label="Rule sets"
        names={value?.firewalls.map(each => each.name) ?? []}
        value={names}
        onChange={setNames}
      />
    </FormDialog>
  );
}
