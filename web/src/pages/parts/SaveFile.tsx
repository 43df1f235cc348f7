import { type ReactNode, useEffect, useRef, useState } from "react";
import { FaultText } from "../../actions/FaultText.tsx";
import { canSave, type OnProgress } from "../../actions/saveFile.ts";
import { useRun } from "../../actions/useRun.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { bytes } from "../../ui/format.ts";
import { Bar } from "../../ui/State.tsx";
import { quoted } from "../../ui/shell.ts";
import { Text } from "../../ui/Text.tsx";

interface Properties {
  title: string;
  /** Describes the file and its options. */
  children: ReactNode;
  /** The `poolctl` arguments that create the same file. */
  command: readonly string[];
  /** Resolves with true if the file was saved. */
  save: (tell: OnProgress, signal: AbortSignal) => Promise<boolean>;
  onClose: () => void;
}

/** A dialog that streams an export of any size to a local file. */
export function SaveFile({ title, children, command, save, onClose }: Properties) {
  const [progress, setProgress] = useState<{ done: number; all: number }>();
  const run = useRun();
  const stop = useRef<AbortController>(undefined);
  useEffect(() => () => stop.current?.abort(), []);
  const begin = async () => {
    if (run.isBusy) return;
    stop.current = new AbortController();
    const { signal } = stop.current;
    let isSaved = false;
    await run.run(async () => {
      isSaved = await save((done, all) => setProgress({ done, all }), signal);
      return {};
    });
    setProgress(undefined);
    if (isSaved) onClose();
  };
  return (
    <Dialog title={<Text>{title}</Text>} isBusy={run.isBusy} onClose={onClose}>
      <div className="body">
        {children}
        {!canSave() && (
          <p>This browser cannot save large files. Use the command below, or a Chromium-based browser.</p>
        )}
        <Command line={quoted(["poolctl", ...command])} />
        {progress && (
          <div role="status">
            <div className="row">
              <span>Exported</span>
              <span className="soft">
                {bytes(progress.done)} of {bytes(progress.all)}
              </span>
            </div>
            <Bar permille={(1000 * progress.done) / Math.max(1, progress.all)} moves />
          </div>
        )}
        <FaultText fault={run.fault} />
      </div>
      <div className="acts">
        <button type="button" className="btn" onClick={onClose}>
          {run.isBusy ? "Stop" : "Cancel"}
        </button>
        {canSave() && (
          <button
            type="button"
            className="btn main"
            aria-disabled={run.isBusy || undefined}
            onClick={() => void begin()}
          >
            {run.isBusy ? "Export…" : run.fault ? "Try again" : "Save file"}
          </button>
        )}
      </div>
    </Dialog>
  );
}
