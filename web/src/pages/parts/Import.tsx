import { useEffect, useRef, useState } from "react";
import { FaultText } from "../../actions/FaultText.tsx";
import {
  commandOf,
  entryOf,
  fetchIso,
  type ImportOptions,
  type ImportTarget,
  importAddress,
  importFile,
  NO_OPTIONS,
  nameOfFile,
} from "../../actions/template/image.ts";
import { useValues, type Values } from "../../actions/useDraft.ts";
import { useRun } from "../../actions/useRun.ts";
import { EMPTY, fieldErrorsOf } from "../../actions/vm/create.ts";
import { TEMPLATE_MEMORY_DEFAULT, TEMPLATE_VCPUS_DEFAULT } from "../../api/gen/limits.ts";
import { forbidden, useUser } from "../../live/session.ts";
import { useUnsaved } from "../../live/unsaved.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { Choice, FileField, Fold, TextField } from "../../ui/Form.tsx";
import { bytes } from "../../ui/format.ts";
import { Strip } from "../../ui/Notice.tsx";
import { Bar } from "../../ui/State.tsx";
import { quoted } from "../../ui/shell.ts";
import { BootFields } from "../vm/BootFields.tsx";
import { Replicas } from "../volume/Replicas.tsx";
import { useNameCheck } from "./useNameCheck.ts";

export interface Progress {
  done: number;
  all: number;
}

const NOUNS = { template: "Template", volume: "Volume", image: "Image" };

interface Properties {
  kind: ImportTarget["kind"];
  /** Whether an image is a kernel or initrd instead of an ISO file. */
  isKernel?: boolean;
  onImported?: (name: string) => void;
  onClose: () => void;
}

/** Imports an uploaded file as a template, volume or ISO image, or a downloaded file as a template or ISO image. */
export function Import({ kind, isKernel, onImported, onClose }: Properties) {
  const isImage = kind === "image";
  const [source, setSource] = useState("file");
  const [typedName, setName] = useState<string>();
  const [login, setLogin] = useState("");
  const [file, setFile] = useState<File>();
  const [address, setAddress] = useState("");
  const [sums, setSums] = useState(isImage ? "" : "SHA256SUMS");
  const [options, change] = useValues(NO_OPTIONS);
  const [progress, setProgress] = useState<Progress>();
  const user = useUser();
  const run = useRun();
  const stop = useRef<AbortController>(undefined);
  useEffect(() => () => stop.current?.abort(), []);
  useUnsaved(Boolean(typedName || file || address));

  const isFile = source === "file";
  const name = typedName ?? nameOfFile(isFile ? (file?.name ?? "") : address.trim());
  const made: ImportTarget = { kind, name: name.trim(), user: login.trim(), options };
  const entry = entryOf(made.name || "golden", address.trim(), sums.trim());
  const iso = { name: made.name, url: address.trim(), checksum: sums.trim() };
  const remote = isImage
    ? [iso.url || "URL", ...(iso.checksum ? ["--checksum", iso.checksum] : [])]
    : ["--catalogue", "own.toml"];
  const example = isKernel ? "vmlinux" : isImage ? "install.iso" : "disk.qcow2";
  const why = isFile
    ? forbidden("UploadService/Import", "operator", user)
    : isImage
      ? forbidden("ImageService/Fetch", "operator", user)
      : forbidden("TemplateService/Fetch", "admin", user);
  const taken = useNameCheck(made, run.isBusy);
  const isValid = !taken.error && Object.keys(fieldErrorsOf({ ...EMPTY, ...options })).length === 0;
  const isReady = Boolean(isValid && !why && !run.isBusy && made.name && (isFile ? file : address.trim()));

  const begin = async () => {
    stop.current = new AbortController();
    const { signal } = stop.current;
    const tell = (done: number, all: number) => setProgress({ done, all });
    const isTaken = await run.run(meta =>
      isFile && file
        ? importFile(made, file, user?.name ?? "", meta, tell, signal)
        : isImage
          ? fetchIso(iso, meta, tell, signal)
          : importAddress(
              made,
              entry,
              meta,
              part => tell(Number(part.fetchedBytes), Number(part.imageBytes)),
              signal,
            ),
    );
    setProgress(undefined);
    // A task may still be running. Its result appears on the page automatically.
    if (!isTaken) return;
    onImported?.(made.name);
    onClose();
  };

  return (
    <Dialog
      title={isKernel ? "Import kernel or initrd" : isImage ? "Import ISO" : "Import image"}
      isBusy={run.isBusy}
      onClose={onClose}
    >
      <form
        onSubmit={event => {
          event.preventDefault();
          if (isReady) void begin();
        }}
      >
        <div className="body">
          {!isImage && (
            <p>
              {kind === "template" && "Use any Linux disk image with cloud-init. "} Supported formats: raw,
              qcow2, vmdk, vhd, vhdx and vdi, optionally compressed.
            </p>
          )}
          {kind !== "volume" && (
            <Choice
              label="Source"
              value={source}
              onChange={setSource}
              options={[
                { value: "file", label: "Upload" },
                { value: "address", label: "Download", note: "A host downloads the image" },
              ]}
            />
          )}
          {isFile ? (
            <UploadField onChange={first => setFile(first)} />
          ) : (
            <>
              <TextField
                label="Image URL"
                placeholder={`https://images.example.org/${example}`}
                value={address}
                onChange={setAddress}
              />
              <TextField
                label={isImage ? "Checksum" : "Checksum file"}
                hint={
                  isImage
                    ? "Optional. SHA-256 or SHA-512 in hex"
                    : "A file name next to the image, or a full URL"
                }
                value={sums}
                onChange={setSums}
              />
            </>
          )}
          <TextField label={`${NOUNS[kind]} name`} why={taken.error} value={name} onChange={setName} />
          {taken.warning && <Strip kind="w">{taken.warning}</Strip>}
          {kind === "template" && (
            <TextField
              label="Login user"
              hint="Optional. The image's default user, such as debian"
              value={login}
              onChange={setLogin}
            />
          )}
          {!isImage && <Replicas value={options.replicas} onChange={replicas => change({ replicas })} />}
          {kind === "template" && <VmDefaults draft={options} change={change} />}
          <details>
            <summary className="soft">Equivalent command</summary>
            {!isFile && !isImage && (
              <>
                <p>Create a file own.toml with this content:</p>
                <pre style={{ whiteSpace: "pre-wrap", overflowWrap: "anywhere" }}>{entry}</pre>
              </>
            )}
            <Command
              line={quoted(["poolctl", ...commandOf(made, isFile ? [file?.name ?? example] : remote)])}
            />
          </details>
          {run.isBusy && <Sent progress={progress} verb={isFile ? "Sent" : "Downloaded"} />}
          {why && <p className="soft">{why}</p>}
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

function VmDefaults({ draft, change }: Values<ImportOptions>) {
  const fieldErrors = fieldErrorsOf({ ...EMPTY, ...draft });
  const field = (key: Exclude<keyof ImportOptions, "replicas">) => ({
    value: draft[key],
    why: fieldErrors[key],
    onChange: (value: string) => change({ [key]: value }),
  });
  return (
    <Fold title="Defaults for new VMs">
      <div className="sizes">
        <TextField
          label="vCPUs"
          inputMode="numeric"
          placeholder={String(TEMPLATE_VCPUS_DEFAULT)}
          {...field("vcpus")}
        />
        <TextField label="Memory" placeholder={bytes(TEMPLATE_MEMORY_DEFAULT)} {...field("memory")} />
      </div>
      <BootFields field={field} none="The kernel on the disk" />
    </Fold>
  );
}

export function UploadField(field: Pick<Parameters<typeof FileField>[0], "multiple" | "onChange">) {
  return (
    <FileField label="File" hint="To resume an interrupted upload, choose the same file again." {...field} />
  );
}

export function Sent({ progress, verb }: { progress: Progress | undefined; verb: string }) {
  if (!progress || (progress.all > 0 && progress.done >= progress.all)) {
    return <p role="status">Importing the image…</p>;
  }
  return (
    <div role="status">
      <div className="row">
        <span>{verb}</span>
        <span className="soft">
          {bytes(progress.done)}
          {progress.all > 0 && ` of ${bytes(progress.all)}`}
        </span>
      </div>
      {progress.all > 0 && <Bar permille={(1000 * progress.done) / progress.all} moves />}
    </div>
  );
}
