import { useState } from "react";
import { Link } from "react-router";
import { Button } from "../actions/ActionButton.tsx";
import { BulkActionButton, BulkPromptButton } from "../actions/BulkActionButton.tsx";
import { FormDialog } from "../actions/FormDialog.tsx";
import { labelVolumes } from "../actions/metadata/metadata.ts";
import { useValues } from "../actions/useDraft.ts";
import { createCommandOf, createEmpty, DEFAULT_OPTIONS, remove, scrub } from "../actions/volume/volume.ts";
import { sentence } from "../api/errors.ts";
import type { Volume } from "../api/model.ts";
import { volumePath, volumeTone } from "../display.ts";
import { pairsError } from "../labels/selector.ts";
import { useLive, useTitle, useVolumes } from "../live/index.ts";
import { useMay } from "../live/session.ts";
import { Fold, TextField } from "../ui/Form.tsx";
import { bytes, parseBytes } from "../ui/format.ts";
import { Empty } from "../ui/Notice.tsx";
import { Glyph, State } from "../ui/State.tsx";
import { type Column, type Filter, Table } from "../ui/Table.tsx";
import { Text } from "../ui/Text.tsx";
import { Import } from "./parts/Import.tsx";
import { LABELS_COLUMN, MetadataFields } from "./parts/Metadata.tsx";
import { Replicas } from "./volume/Replicas.tsx";
import { User, userOf } from "./volume/User.tsx";
import { LostFound } from "./volumes/LostFound.tsx";

const inSync = (volume: Volume): number =>
  volume.replicas.filter(replica => replica.state === "in-sync").length;

const COLUMNS: readonly Column<Volume>[] = [
  {
    head: "Name",
    value: volume => volume.name,
    cell: volume => (
      <Link to={volumePath(volume.name)}>
        <Text>{volume.name}</Text>
      </Link>
    ),
    isMain: true,
  },
  {
    head: "Health",
    value: volume => volume.health,
    cell: volume => <State tone={volumeTone(volume)}>{volume.health}</State>,
    width: "116px",
    isMain: true,
  },
  {
    head: "Replicas",
    value: inSync,
    cell: volume => `${inSync(volume)} of ${volume.replicasWanted}`,
    isNumber: true,
    isExtra: true,
    width: "72px",
  },
  {
    head: "Size",
    value: volume => Number(volume.sizeBytes),
    cell: volume => bytes(volume.sizeBytes),
    isNumber: true,
    width: "76px",
  },
  {
    head: "Used",
    value: volume => Number(volume.usedBytes ?? 0n),
    cell: volume => (volume.usedBytes === undefined ? "" : bytes(volume.usedBytes)),
    isNumber: true,
    isExtra: true,
    width: "76px",
  },
  {
    head: "In use by",
    value: userOf,
    cell: volume => userOf(volume) && <User volume={volume} />,
    width: "25%",
  },
  LABELS_COLUMN,
];

const FILTERS: readonly Filter<Volume>[] = [{ label: "Health", value: volume => volume.health }];
const idOf = (volume: Volume): string => String(volume.id);

export default function Volumes() {
  useTitle("Volumes");
  const may = useMay();
  const [isOpen, setOpen] = useState(false);
  const [isImporting, setImporting] = useState(false);
  const create = (
    <Button name="Create volume" call="VolumeService/Create" needs="operator" onClick={() => setOpen(true)} />
  );
  return (
    <>
      <div className="head">
        <h1>Volumes</h1>
        <div className="acts">
          <Button
            name="Import image"
            call="UploadService/Import"
            needs="operator"
            onClick={() => setImporting(true)}
          />
          {create}
        </div>
      </div>
      <Table
        noun="volume"
        rows={useVolumes()}
        id={idOf}
        columns={COLUMNS}
        metadata={volume => volume}
        filters={FILTERS}
        actions={(chosen, done) => (
          <span className="acts">
            <BulkPromptButton prompt={labelVolumes} targets={chosen} noun="volume" onDone={done} />
            {[scrub, remove].map(action => (
              <BulkActionButton
                key={action.name}
                action={action}
                targets={chosen}
                noun="volume"
                onDone={done}
              />
            ))}
          </span>
        )}
        empty={
          <Empty title="No volumes" action={create}>
            Volumes are VM disks, replicated across hosts. A VM that is created from a template gets its
            volumes automatically.
          </Empty>
        }
      />
      {may("RecoveryService/List") && <LostFound />}
      {isOpen && <Create onClose={() => setOpen(false)} />}
      {isImporting && <Import kind="volume" onClose={() => setImporting(false)} />}
    </>
  );
}

function Create({ onClose }: { onClose: () => void }) {
  const [name, setName] = useState("");
  const [size, setSize] = useState("20 GiB");
  const [options, change] = useValues(DEFAULT_OPTIONS);
  const shortage = useLive(snapshot => snapshot.pool?.replicaShortage);
  const sizeBytes = parseBytes(size) ?? 0n;
  const isReady = Boolean(name && sizeBytes) && !pairsError(options.labels);
  return (
    <FormDialog
      title="Create an empty volume"
      verb="Create"
      isReady={isReady}
      command={isReady ? createCommandOf(name, sizeBytes, options) : []}
      submit={meta => createEmpty(name, sizeBytes, meta, options)}
      onClose={onClose}
    >
      <TextField label="Name" value={name} onChange={setName} required autoFocus />
      <div className="sizes">
        <TextField
          label="Size"
          value={size}
          onChange={setSize}
          why={sizeBytes ? undefined : "Enter a size, such as 20 GiB"}
        />
        <Replicas value={options.replicas} onChange={replicas => change({ replicas })} />
      </div>
      {shortage && !options.replicas && (
        <p>
          <Glyph tone="warn" /> <Text>{sentence(shortage)}</Text>
        </p>
      )}
      <Fold title="Labels and description">
        <MetadataFields draft={options} change={change} />
      </Fold>
    </FormDialog>
  );
}
