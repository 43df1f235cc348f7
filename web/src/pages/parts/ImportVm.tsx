import { useEffect, useRef, useState } from "react";
import { FaultText } from "../../actions/FaultText.tsx";
import { useRun } from "../../actions/useRun.ts";
import { type Appliance, commandOf, importAppliance, notesOf, open } from "../../actions/vm/appliance.ts";
import { client } from "../../api/client.ts";
import { type Fault, faultOf } from "../../api/errors.ts";
import { FirewallService } from "../../api/gen/pool/v1/firewall_pb.ts";
import { NetworkService } from "../../api/gen/pool/v1/network_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { vmPath } from "../../display.ts";
import { useUser } from "../../live/session.ts";
import { useUnsaved } from "../../live/unsaved.ts";
import { pack } from "../../ova/pack.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { Select, TextField } from "../../ui/Form.tsx";
import { bytes, count } from "../../ui/format.ts";
import { plain } from "../../ui/plain.ts";
import { quoted } from "../../ui/shell.ts";
import { Text } from "../../ui/Text.tsx";
import { type Progress, Sent, UploadField } from "./Import.tsx";

/** Returns the name field's label and hint, and whether the field is required. */
function nameField({ summary }: Appliance): { label: string; hint?: string; isNeeded: boolean } {
  if (summary.vms.length === 1) return { label: "VM name", isNeeded: true };
  const hint = "Used as a prefix for VM names that are taken or invalid.";
  return summary.ordered
    ? {
        label: "Group name",
        hint: `The VMs start in the order that the file defines. ${hint}`,
        isNeeded: true,
      }
    : { label: "Name prefix", hint: `Optional. ${hint}`, isNeeded: false };
}

/** Asks for the rule set that takes the place of the source's firewall. */
function FirewallChoice({ value, onChange }: { value: string; onChange: (value: string) => void }) {
  const sets = useQuery(signal => client(FirewallService).list({}, { signal }), []);
  return (
    <Select
      label="Rule set in place of the source’s firewall"
      value={value}
      onChange={onChange}
      options={[
        { value: "", label: "Choose…" },
        ...(sets.value?.firewalls ?? []).map(({ name }) => ({ value: name, label: name })),
        { value: "none", label: "None (allow all traffic)" },
      ]}
    />
  );
}

/** Imports the VMs of a local appliance. The host parses the file, as for `poolctl vm import`. */
export default function ImportVm({ onClose }: { onClose: () => void }) {
  const [found, setFound] = useState<Appliance>();
  const [fault, setFault] = useState<Fault>();
  const [name, setName] = useState("");
  const [firewall, setFirewall] = useState("");
  const [chosen, setChosen] = useState<ReadonlyMap<string, string>>(new Map());
  const [progress, setProgress] = useState<Progress>();
  const [problems, setProblems] = useState<readonly string[]>([]);
  const networks = useQuery(signal => client(NetworkService).list({}, { signal }), []);
  const user = useUser();
  const run = useRun();
  const newest = useRef<File>(undefined);
  const stop = useRef<AbortController>(undefined);
  useEffect(() => () => stop.current?.abort(), []);
  useUnsaved(Boolean(found) && problems.length === 0);

  const choose = async (file: File | undefined, all: File[]) => {
    newest.current = file;
    setFound(undefined);
    setFault(undefined);
    setFirewall("");
    if (!file) return;
    try {
      const opened = await open(pack(all));
      if (newest.current !== file) return;
      setFound(opened);
      setName(opened.summary.defaultName);
    } catch (error) {
      if (newest.current === file) setFault(faultOf(error));
    }
  };

  const ours = networks.value?.networks.map(network => network.name) ?? [];
  const theirs = found?.summary.networks ?? [];
  const choices = {
    name: name.trim(),
    firewall,
    networks: new Map(theirs.map(each => [each, chosen.get(each) ?? ours[0] ?? ""])),
  };
  const field = found && nameField(found);
  const lacksFirewall = found?.summary.hasFirewall && !firewall;
  const isReady =
    field !== undefined && (!field.isNeeded || choices.name !== "") && !lacksFirewall && !run.isBusy;

  const begin = async () => {
    if (!found || !isReady) return;
    stop.current = new AbortController();
    const { signal } = stop.current;
    let isClean = false;
    await run.run(async () => {
      const tell = (done: number, all: number) => setProgress({ done, all });
      const made = await importAppliance(found, choices, user?.name ?? "", tell, signal);
      setProblems(made.problems);
      isClean = made.problems.length === 0;
      const only = made.vms.length === 1 ? made.vms[0] : undefined;
      return isClean ? { path: only ? vmPath(only) : "/vms" } : {};
    });
    setProgress(undefined);
    if (isClean) onClose();
  };

  if (problems.length > 0) {
    return (
      <Dialog title="Imported" onClose={onClose}>
        <div className="body">
          {problems.map(problem => (
            <p key={problem}>
              <Text>{problem}</Text>
            </p>
          ))}
        </div>
        <div className="acts">
          <button type="button" className="btn main" onClick={onClose}>
            Close
          </button>
        </div>
      </Dialog>
    );
  }
  return (
    <Dialog title="Import VMs" isBusy={run.isBusy} onClose={onClose}>
      <form
        onSubmit={event => {
          event.preventDefault();
          void begin();
        }}
      >
        <div className="body">
          <p>
            Choose an appliance (.ova), a Proxmox backup (.vma), or a descriptor (.ovf, .vmx, .conf or libvirt
            .xml) together with its disks and other files.
          </p>
          <p>
            To copy a VM while it runs, use <code>poolctl vm import --warm</code>.
          </p>
          <UploadField multiple onChange={choose} />
          <FaultText fault={fault} />
          {found && field && (
            <>
              <ul className="list" aria-label="Virtual machines in the file">
                {found.summary.vms.map((machine, at) => (
                  // biome-ignore lint/suspicious/noArrayIndexKey: VM names in a file may repeat, and the list never changes
                  <li key={at} className="row">
                    <Text>{machine.name}</Text>
                    <span className="soft">
                      {count(Number(machine.vcpus), "vCPU")}, {bytes(machine.memoryBytes)},{" "}
                      {count(machine.disks, "disk")}
                    </span>
                  </li>
                ))}
              </ul>
              <TextField label={field.label} hint={field.hint} value={name} onChange={setName} />
              {theirs.map(network => (
                <Select
                  key={network}
                  label={`Network for ${plain(network) || "unconnected NICs"}`}
                  value={choices.networks.get(network) ?? ""}
                  onChange={value => setChosen(now => new Map(now).set(network, value))}
                  options={[
                    ...ours.map(value => ({ value, label: value })),
                    { value: "", label: "None (omit these NICs)" },
                  ]}
                />
              ))}
              {found.summary.hasFirewall && <FirewallChoice value={firewall} onChange={setFirewall} />}
              {notesOf(found).map(note => (
                <p key={note} className="soft small">
                  <Text>{note}</Text>
                </p>
              ))}
              <Command line={quoted(["poolctl", ...commandOf(found, choices)])} />
            </>
          )}
          {run.isBusy && <Sent progress={progress} verb="Sent" />}
          <FaultText fault={run.fault} />
        </div>
        <div className="acts">
          <button type="button" className="btn" onClick={onClose}>
            {run.isBusy ? "Stop" : "Cancel"}
          </button>
          <button type="submit" className="btn main" aria-disabled={!isReady || undefined}>
            {run.isBusy ? "Import…" : run.fault ? "Try again" : "Import"}
          </button>
        </div>
      </form>
    </Dialog>
  );
}
