import { commandOf, NO_SOURCE, obtain, type Source, wordOf } from "../../actions/container/source.ts";
import { FormDialog } from "../../actions/FormDialog.tsx";
import { useValues } from "../../actions/useDraft.ts";
import { SourceFields, useTransfer } from "./Source.tsx";

export function ImportContainer({ onClose }: { onClose: () => void }) {
  const [source, change] = useValues<Source>({ ...NO_SOURCE, isFresh: true });
  const { during, progress } = useTransfer();
  return (
    <FormDialog
      title="Import container image"
      verb="Import"
      isReady={Boolean(wordOf(source))}
      command={commandOf(source)}
      submit={meta => during(transfer => obtain(source, meta, transfer)).then(() => ({}))}
      onClose={onClose}
    >
      <SourceFields draft={source} change={change} among={["registry", "application", "system"]} />
      {progress}
    </FormDialog>
  );
}
