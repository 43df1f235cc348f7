import { useState } from "react";
import { useUnsaved } from "../live/unsaved.ts";

/** Returns only the changed fields, so that concurrent changes to other fields are not overwritten. */
export function changesOf<Draft extends object>(before: Draft, after: Draft): Partial<Draft> {
  const changes: Partial<Draft> = {};
  for (const key of Object.keys(before) as (keyof Draft)[]) {
    if (before[key] !== after[key]) changes[key] = after[key];
  }
  return changes;
}

/** Applies an edit of a list to its current value, which keeps what other users have added or removed meanwhile. */
export function mergeList(
  before: readonly string[],
  after: readonly string[],
  current: readonly string[],
): string[] {
  return [
    ...after.filter(item => current.includes(item) || !before.includes(item)),
    ...current.filter(item => !before.includes(item) && !after.includes(item)),
  ];
}

/** Holds the state of a settings form. `fieldErrorsOf` returns validation errors by field. */
export function useDraft<Draft extends object>(
  before: Draft,
  fieldErrorsOf: (changes: Partial<Draft>, draft: Draft) => Partial<Draft>,
) {
  const [edited, setEdited] = useState<Partial<Draft>>({});
  const draft: Draft = { ...before, ...edited };
  const changes = changesOf(before, draft);
  const fieldErrors = fieldErrorsOf(changes, draft);
  const isChanged = Object.keys(changes).length > 0;
  useUnsaved(isChanged);
  const field = (key: keyof Draft) => ({
    value: draft[key],
    why: fieldErrors[key],
    onChange: (value: Draft[keyof Draft]) => setEdited(now => ({ ...now, [key]: value })),
  });
  const isReady = isChanged && Object.keys(fieldErrors).length === 0;
  return { draft, changes, fieldErrors, isChanged, isReady, field, undo: () => setEdited({}) };
}

/** Returns the properties that bind a form field to a draft. */
export type Fields<Draft extends object> = ReturnType<typeof useDraft<Draft>>["field"];

/** The properties of a group of fields that several forms share. */
export interface Values<Draft> {
  draft: Draft;
  change: (values: Partial<Draft>) => void;
}

/** Holds form values, with a function that changes some of them. */
export function useValues<Draft>(first: Draft): [Draft, Values<Draft>["change"]] {
  const [draft, setDraft] = useState(first);
  return [draft, values => setDraft(now => ({ ...now, ...values }))];
}
