import { useEffect, useRef, useState } from "react";
import { imageOf, type Source, type Transfer } from "../../actions/container/source.ts";
import type { Values } from "../../actions/useDraft.ts";
import { client } from "../../api/client.ts";
import { TemplateService } from "../../api/gen/pool/v1/template_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { useUser } from "../../live/session.ts";
import { Check, Choice, optionsOf, Select, TextField } from "../../ui/Form.tsx";
import { capitalized } from "../../ui/format.ts";
import { type Progress, Sent, UploadField } from "../parts/Import.tsx";

const SOURCES = {
  unchanged: { label: "Current image", note: "Keeps the root disk" },
  registry: { label: "Registry", note: "A host pulls the image" },
  template: { label: "Existing image", note: "A template of the pool" },
  application: { label: "Image archive", note: "From docker save" },
  system: { label: "Root archive", note: "An LXC or OpenVZ template" },
};

export function SourceFields({ draft, change, among }: Values<Source> & { among: Source["from"][] }) {
  const { from } = draft;
  const templates =
    useQuery(signal => client(TemplateService).list({}, { signal }), []).value?.templates ?? [];
  const template = { value: draft.template, onChange: (name: string) => change({ template: name.trim() }) };
  return (
    <>
      <Choice
        label="Source"
        value={from}
        onChange={next => change({ from: next as Source["from"], file: undefined })}
        options={among.map(value => ({ value, ...SOURCES[value] }))}
      />
      {from === "registry" && (
        <TextField
          label="Image"
          placeholder="nginx:1.27"
          value={draft.reference}
          onChange={reference => change({ reference: reference.trim() })}
        />
      )}
      {from === "registry" && among.includes("template") && (
        <Check
          label="Check for a newer image with this tag"
          value={draft.isFresh}
          onChange={isFresh => change({ isFresh })}
        />
      )}
      {from === "template" && (
        <Select
          label="Image"
          options={optionsOf(
            templates.filter(imageOf).map(each => each.name),
            "Choose one",
          )}
          {...template}
        />
      )}
      {(from === "application" || from === "system") && (
        <UploadField key={from} onChange={file => change({ file })} />
      )}
      {from === "system" && <TextField label="Template name" placeholder="debian-ct" {...template} />}
    </>
  );
}

/** Shows the progress of an action that gets an image, and cancels the transfer when its form is closed. */
export function useTransfer() {
  const [now, setNow] = useState<Progress & { phase: string }>();
  const user = useUser()?.name ?? "";
  const stop = useRef<AbortController>(undefined);
  useEffect(() => () => stop.current?.abort(), []);
  function during<Value>(action: (transfer: Transfer) => Promise<Value>): Promise<Value> {
    stop.current = new AbortController();
    const tell: Transfer["tell"] = (phase, done, all) => setNow({ phase, done, all });
    return action({ user, tell, signal: stop.current.signal }).finally(() => setNow(undefined));
  }
  const verb = capitalized(now?.phase || "importing");
  const progress = now && (now.done > 0 ? <Sent progress={now} verb={verb} /> : <p role="status">{verb}…</p>);
  return { during, progress };
}
