import { ActionButton } from "../../actions/ActionButton.tsx";
import { DialogButton } from "../../actions/DialogButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { FormDialog } from "../../actions/FormDialog.tsx";
import { PromptButton } from "../../actions/PromptButton.tsx";
import { addHost, addVm, CPU_PROFILES, commandOf, create, remove } from "../../actions/placement/cluster.ts";
import { useDraft } from "../../actions/useDraft.ts";
import { client } from "../../api/client.ts";
import { ClusterService } from "../../api/gen/pool/v1/pool_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { useLive } from "../../live/index.ts";
import { Select, TextField } from "../../ui/Form.tsx";
import { count, list } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";
import { Text } from "../../ui/Text.tsx";

/** Lists clusters: sets of hosts with similar CPUs, and their VMs. */
export function Clusters() {
  const hosts = useLive(pool => pool.hosts);
  const vms = useLive(pool => pool.vms);
  const newest = useLive(pool => pool.events.find(event => event.kind === "cluster.changed")?.revision);
  const answer = useQuery(signal => client(ClusterService).list({}, { signal }), [newest, hosts.length]);
  const clusters = answer.value?.clusters;
  if (!clusters) return answer.fault ? <FaultText fault={answer.fault} /> : <Loading rows={1} />;
  const used = new Set(vms.map(vm => vm.host));
  const free = hosts.map(host => host.name).filter(name => !used.has(name));
  const off = vms.filter(vm => vm.state === "stopped").map(vm => vm.name);
  return (
    <>
      <ul className="list" aria-label="Clusters">
        {clusters.map(cluster => (
          <li key={String(cluster.id)} className="row" style={{ flexWrap: "wrap" }}>
            <span>
              <Text>{cluster.name}</Text>{" "}
              <span className="soft">
                <Text>{cluster.hosts.length > 0 ? list(cluster.hosts) : "no hosts"}</Text>,{" "}
                {count(cluster.vms.length, "VM")}, CPU {cluster.cpuProfile}
              </span>
            </span>
            {clusters.length > 1 && (
              <span className="acts">
                <PromptButton
                  prompt={addHost}
                  target={cluster}
                  options={free.filter(name => !cluster.hosts.includes(name))}
                />
                <PromptButton
                  prompt={addVm}
                  target={cluster}
                  options={off.filter(name => !cluster.vms.includes(name))}
                />
                {cluster.id > 0n && <ActionButton action={remove} target={cluster} />}
              </span>
            )}
          </li>
        ))}
      </ul>
      <div className="acts" style={{ marginTop: 12 }}>
        <DialogButton name="Create cluster" call="ClusterService/Create" needs="admin">
          {close => <Create onClose={close} />}
        </DialogButton>
      </div>
    </>
  );
}

function Create({ onClose }: { onClose: () => void }) {
  const { draft, field } = useDraft({ name: "", cpuProfile: "host-common" }, () => ({}));
  return (
    <FormDialog
      title="Create cluster"
      verb="Create cluster"
      isReady={draft.name !== ""}
      command={commandOf(draft)}
      submit={meta => create(draft, meta)}
      onClose={onClose}
    >
      <p>VMs in a cluster run only on its hosts, so they can use the CPU features of those hosts.</p>
      <TextField label="Name" required autoFocus {...field("name")} />
      <Select
        label="CPU profile"
        hint="Only hosts that support the profile can be added."
        options={CPU_PROFILES}
        {...field("cpuProfile")}
      />
    </FormDialog>
  );
}
