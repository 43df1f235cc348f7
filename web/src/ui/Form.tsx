import { type ReactNode, useId, useState } from "react";
import { Text } from "./Text.tsx";

interface Common {
  label: string;
  hint?: ReactNode;
  /** Validation error to show below the field. */
  why?: string | undefined;
}

interface TextProperties extends Common {
  value: string;
  onChange: (value: string) => void;
  type?: "text" | "password" | "number";
  name?: string;
  required?: boolean;
  autoComplete?: string;
  inputMode?: "numeric" | "text";
  placeholder?: string;
  lines?: boolean;
  autoFocus?: boolean;
  /** Values that the browser offers while any other can still be typed. */
  suggestions?: readonly { value: string; label: string }[];
}

export function TextField({
  label,
  hint,
  why,
  value,
  onChange,
  lines,
  autoFocus,
  suggestions,
  ...rest
}: TextProperties) {
  const id = useId();
  const notes = [hint ? `${id}-hint` : "", why ? `${id}-why` : ""].filter(Boolean).join(" ");
  const common = {
    id,
    value,
    // Forms and dialogs focus their first field.
    autoFocus,
    "aria-invalid": why ? true : undefined,
    "aria-describedby": notes || undefined,
    spellCheck: false,
  };
  return (
    <div className="field">
      <label htmlFor={id}>{label}</label>
      {lines ? (
        <textarea
          {...common}
          placeholder={rest.placeholder}
          onChange={event => onChange(event.target.value)}
        />
      ) : (
        <input
          type="text"
          list={suggestions && `${id}-list`}
          {...common}
          {...rest}
          onChange={event => onChange(event.target.value)}
        />
      )}
      {suggestions && (
        <datalist id={`${id}-list`}>
          {suggestions.map(each => (
            <option key={each.value} {...each} />
          ))}
        </datalist>
      )}
      {hint && (
        <div className="hint small" id={`${id}-hint`}>
          {hint}
        </div>
      )}
      {why && (
        <div className="why small" id={`${id}-why`}>
          <Text>{why}</Text>
        </div>
      )}
    </div>
  );
}

export function FileField({
  label,
  hint,
  why,
  onChange,
  multiple,
}: Common & { multiple?: boolean; onChange: (first: File | undefined, all: File[]) => void }) {
  const id = useId();
  return (
    <div className="field">
      <label htmlFor={id}>{label}</label>
      <input
        id={id}
        type="file"
        multiple={multiple}
        onChange={({ target: { files } }) => onChange(files?.[0], [...(files ?? [])])}
      />
      <div className="hint small">{hint}</div>
      {why && (
        <div className="why small" role="alert">
          {why}
        </div>
      )}
    </div>
  );
}

interface SelectProperties extends Common {
  value: string;
  onChange: (value: string) => void;
  options: readonly { value: string; label: string }[];
}

/** Returns the options for names, after an option with the empty value and the label `none`. */
export const optionsOf = (names: readonly string[], none: string) =>
  [...new Set(["", ...names])].map(value => ({ value, label: value || none }));

export function Select({ label, hint, value, onChange, options }: SelectProperties) {
  const id = useId();
  return (
    <div className="field">
      <label htmlFor={id}>{label}</label>
      <select
        id={id}
        value={value}
        aria-describedby={hint ? `${id}-hint` : undefined}
        onChange={event => onChange(event.target.value)}
      >
        {options.map(option => (
          <option key={option.value} value={option.value}>
            {option.label}
          </option>
        ))}
      </select>
      {hint && (
        <div className="hint small" id={`${id}-hint`}>
          {hint}
        </div>
      )}
    </div>
  );
}

export function Check({
  label,
  value,
  onChange,
}: {
  label: ReactNode;
  value: boolean;
  onChange: (value: boolean) => void;
}) {
  return (
    <label className="choice">
      <input type="checkbox" checked={value} onChange={event => onChange(event.target.checked)} />
      <span>{label}</span>
    </label>
  );
}

interface ChoiceProperties {
  label: string;
  value: string;
  onChange: (value: string) => void;
  options: readonly { value: string; label: ReactNode; note?: ReactNode }[];
}

/** A radio group whose options can have notes. */
export function Choice({ label, value, onChange, options }: ChoiceProperties) {
  const name = useId();
  return (
    <fieldset>
      <legend>{label}</legend>
      <div className="cards">
        {options.map(option => (
          <label key={option.value}>
            <input
              type="radio"
              name={name}
              value={option.value}
              checked={option.value === value}
              onChange={() => onChange(option.value)}
            />
            <span>{option.label}</span>
            {option.note && <span className="small soft">{option.note}</span>}
          </label>
        ))}
      </div>
    </fieldset>
  );
}

/** A collapsed group of fields, which load their options only when it is opened. */
export function Fold({ title, children }: { title: string; children: ReactNode }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <details onToggle={event => setOpen(event.currentTarget.open)}>
      <summary>{title}</summary>
      {isOpen && <div className="form">{children}</div>}
    </details>
  );
}
