import { useState } from "react";
import { ActionButton } from "../../actions/ActionButton.tsx";
import { undo, update, updateCommandOf } from "../../actions/container/container.ts";
import { draftOf, fieldErrorsOf, flagsOf, mountWord } from "../../actions/container/settings.ts";
import { NO_SOURCE, type Source, wordOf } from "../../actions/container/source.ts";
import { DialogButton } from "../../actions/DialogButton.tsx";
import { FormDialog } from "../../actions/FormDialog.tsx";
import { useValues } from "../../actions/useDraft.ts";
import { CONTAINER_KEEP_MS } from "../../api/gen/limits.ts";
import type { ContainerSpec } from "../../api/gen/pool/v1/container_spec_pb.ts";
import type { Vm } from "../../api/model.ts";
import { duration } from "../../ui/format.ts";
import { quoted } from "../../ui/shell.ts";
import { Text } from "../../ui/Text.tsx";
import { Facts } from "../parts/Facts.tsx";
import { Fields } from "./Fields.tsx";
import { useSecrets } from "./Secrets.tsx";
import { SourceFields, useTransfer } from "./Source.tsx";

interface Properties {
  vm: Vm;
  spec: ContainerSpec;
}

/** The container's section of the overview. */
export default function Container({ vm, spec }: Properties) {
  const { image, process } = spec;
  const status = vm.container;
  const draft = draftOf(spec);
  const command = process?.command ?? (process?.entrypoint ? undefined : image?.defaults?.command);
  const words = [process?.entrypoint ?? image?.defaults?.entrypoint, command].flatMap(
    part => part?.words ?? [],
  );
  const facts = {
    Image: image?.reference || image?.template,
    Digest: image?.digest.slice(0, "sha256:".length + 12),
    Command: quoted(words),
    Process: status?.process,
    Health: status?.health,
    "Last exit code": status?.outOfMemory
      ? `${status.exitCode}, out of memory`
      : status?.exitCode?.toString(),
    Restarts: `${status?.restarts ?? 0} (policy: ${draft.restart})`,
    Environment: Object.keys(process?.env ?? {}).join(", "),
    Volumes: draft.mounts.map(mountWord).join(", "),
    "Disk usage": Object.entries(status?.usedPercent ?? {})
      .map(([path, used]) => `${path} ${used} %`)
      .sort()
      .join(", "),
    Secrets: spec.secrets.join(", "),
    Files: spec.files.map(file => file.path).join(", "),
    "Memory reservation": draft.reservation,
  };
  return (
    <section>
      <h2>Container</h2>
      <Facts
        facts={Object.entries(facts).map(([name, text]) => [name, text && <Text key={name}>{text}</Text>])}
      />
      <div className="tools" style={{ marginTop: 12 }}>
        <DialogButton name="Update" call={undo.call} needs="operator">
          {close => <UpdateDialog vm={vm} spec={spec} onClose={close} />}
        </DialogButton>
        <ActionButton action={undo} target={vm} />
      </div>
    </section>
  );
}

function UpdateDialog({ vm, spec, onClose }: Properties & { onClose: () => void }) {
  const [before] = useState(spec);
  const reference = spec.image?.reference ?? "";
  const [source, changeSource] = useValues<Source>({
    ...NO_SOURCE,
    from: "unchanged",
    reference,
    isFresh: true,
  });
  const [draft, change] = useValues(draftOf(spec));
  const { secrets } = useSecrets();
  const { during, progress } = useTransfer();
  const wanted = { vm: vm.name, before, source, draft };
  const keepsImage = source.from === "unchanged";
  const isChanged = (keepsImage ? flagsOf(draft, draftOf(before)) : wordOf(source)).length > 0;
  return (
    <FormDialog
      title={`Update ${vm.name}`}
      verb={vm.host ? "Update and restart" : "Update"}
      isReady={isChanged && Object.keys(fieldErrorsOf(draft)).length === 0}
      command={updateCommandOf(wanted)}
      submit={meta => during(transfer => update(wanted, meta, transfer))}
      onClose={onClose}
    >
      {spec.image?.kind !== "system" && (
        <SourceFields
          draft={source}
          change={changeSource}
          among={["unchanged", "registry", "template", "application"]}
        />
      )}
      {!keepsImage && (
        <p>
          A new image replaces all files outside of volumes. You can undo this for{" "}
          {duration(CONTAINER_KEEP_MS)}.
        </p>
      )}
      <Fields draft={draft} change={change} secrets={secrets} />
      {progress}
    </FormDialog>
  );
}
