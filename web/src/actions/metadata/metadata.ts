import { client } from "../../api/client.ts";
import { MetadataService } from "../../api/gen/pool/v1/metadata_pb.ts";
import { isKey, type Labels, pairsError, pairsOf, parsePairs, tagsOf } from "../../labels/selector.ts";
import { words } from "../../ui/format.ts";
import { option } from "../../ui/shell.ts";
import type { ActionResult, BulkPrompt, Meta } from "../action.ts";

export type Kind = "vm" | "volume" | "template";

/** A VM, volume or template. */
export interface Labelled {
  name: string;
  labels: Labels;
  description: string;
  protected: boolean;
}

/** Form values of an object's metadata. */
export interface MetadataDraft {
  labels: string;
  description: string;
  isProtected: boolean;
}

export const NO_METADATA: MetadataDraft = { labels: "", description: "", isProtected: false };

export const draftOf = (object: Labelled): MetadataDraft => ({
  labels: tagsOf(object.labels).join(" "),
  description: object.description,
  isProtected: object.protected,
});

export const whyProtected = (object: Labelled): string =>
  object.protected ? `${object.name} is protected: turn that off under “Edit details” first` : "";

/** Returns the flags that give a new object its metadata. */
export const metadataFlagsOf = ({ labels, description, isProtected }: MetadataDraft): string[] => [
  ...pairsOf(parsePairs(labels)).flatMap(pair => ["--label", pair]),
  ...option("--description", description),
  ...(isProtected ? ["--protect"] : []),
];

/** Returns the metadata of a new object, if it has any. */
export const metadataOf = (draft: MetadataDraft) =>
  metadataFlagsOf(draft).length > 0
    ? { labels: parsePairs(draft.labels), description: draft.description, protected: draft.isProtected }
    : undefined;

/** Returns only the differences, so that concurrent changes to other labels are kept. */
function differences(before: Labelled, draft: MetadataDraft) {
  const after = parsePairs(draft.labels);
  return {
    labels: Object.fromEntries(Object.entries(after).filter(([key, value]) => before.labels[key] !== value)),
    removeLabels: Object.keys(before.labels).filter(key => !Object.hasOwn(after, key)),
    ...(draft.description !== before.description && { description: draft.description }),
    ...(draft.isProtected !== before.protected && { protected: draft.isProtected }),
  };
}

export async function set(
  kind: Kind,
  before: Labelled,
  draft: MetadataDraft,
  meta: Meta,
): Promise<ActionResult> {
  await client(MetadataService).set({
    meta,
    object: { case: kind, value: before.name },
    ...differences(before, draft),
  });
  return {};
}

/** Returns no command if nothing has changed. */
export function commandOf(kind: Kind, before: Labelled, draft: MetadataDraft): string[] {
  const change = differences(before, draft);
  const flags = [
    ...[...pairsOf(change.labels), ...change.removeLabels.map(key => `${key}-`)].flatMap(word => [
      "--label",
      word,
    ]),
    ...(change.description === undefined ? [] : ["--description", change.description]),
    ...(change.protected === undefined ? [] : [change.protected ? "--protect" : "--unprotect"]),
  ];
  return flags.length > 0 ? [kind, "set", before.name, ...flags] : [];
}

const isRemoval = (word: string): boolean => word.endsWith("-") && isKey(word.slice(0, -1));
const additions = (text: string): string =>
  words(text)
    .filter(word => !isRemoval(word))
    .join();

const labelling = (kind: Kind): BulkPrompt<Labelled> => ({
  name: "Label",
  call: "MetadataService/Set",
  role: "operator",
  disabledReason: () => "",
  label: "Labels",
  effect:
    "“env=prod” or “legacy” sets a label, and “env-” removes it. Separate with spaces. Other labels are kept.",
  fieldError: text => (words(text).length > 0 ? pairsError(additions(text)) : "Enter a label"),
  run: async ({ name }, text, meta) => {
    const removeLabels = words(text)
      .filter(isRemoval)
      .map(word => word.slice(0, -1));
    await client(MetadataService).set({
      meta,
      object: { case: kind, value: name },
      labels: parsePairs(additions(text)),
      removeLabels,
    });
    return {};
  },
  command: ({ name }, text) => [
    kind,
    "label",
    name,
    ...pairsOf(parsePairs(additions(text))),
    ...words(text).filter(isRemoval),
  ],
});

export const labelVms = labelling("vm");
export const labelVolumes = labelling("volume");
