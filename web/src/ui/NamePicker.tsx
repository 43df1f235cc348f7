import { useState } from "react";
import { Check } from "./Form.tsx";
import { words } from "./format.ts";
import { Text } from "./Text.tsx";

/** Maximum number of checkboxes. The search field finds the other names. */
const SHOWN_MAX = 120;

interface Properties {
  label: string;
  names: readonly string[];
  /** The selected names in the order of their selection, separated with spaces. */
  value: string;
  onChange: (value: string) => void;
}

/** Selects several names from a searchable list. */
export function NamePicker({ label, names, value, onChange }: Properties) {
  const [find, setFind] = useState("");
  const selected = words(value);
  // The initial selection comes first. Later changes do not reorder the list under the pointer.
  const [initial] = useState(selected);
  const found = [...new Set([...initial, ...names])].filter(name =>
    name.toLowerCase().includes(find.trim().toLowerCase()),
  );
  const toggle = (name: string, isOn: boolean) =>
    onChange((isOn ? [...selected, name] : selected.filter(each => each !== name)).join(" "));
  return (
    <fieldset>
      <legend>{label}</legend>
      <input
        type="search"
        aria-label={`Search ${label}`}
        placeholder="Search"
        value={find}
        onChange={event => setFind(event.target.value)}
        onKeyDown={event => event.key === "Enter" && event.preventDefault()}
      />
      <div className="picker">
        {found.slice(0, SHOWN_MAX).map(name => (
          <Check
            key={name}
            label={<Text>{name}</Text>}
            value={selected.includes(name)}
            onChange={isOn => toggle(name, isOn)}
          />
        ))}
        {found.length === 0 && <span className="soft">No matches</span>}
        {found.length > SHOWN_MAX && <span className="soft">Search for {found.length - SHOWN_MAX} more</span>}
      </div>
      <div className="small soft wrap">
        Selected: <Text>{selected.join(", ") || "none"}</Text>
      </div>
    </fieldset>
  );
}
