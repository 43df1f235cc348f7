import { type KeyboardEvent, type RefObject, useId, useMemo, useState } from "react";
import { useNavigate } from "react-router";
import { addressesOf, hostPath, vmPath, volumePath } from "../display.ts";
import { parseQuery } from "../labels/query.ts";
import { now } from "../live/index.ts";
import { Text } from "../ui/Text.tsx";

interface Hit {
  name: string;
  note: string;
  path: string;
}

const HITS_MAX = 12;

/** Searches hosts, VMs and volumes by name, address, description and labels. The closest matches come first. */
function search(text: string): Hit[] {
  const wanted = text.trim().toLowerCase();
  if (!wanted) return [];
  const { matches } = parseQuery(text);
  const hit = (name: string, kind: string, path: string, addresses: string[] = []) => {
    const address = addresses.find(each => each.startsWith(wanted));
    const lower = name.toLowerCase();
    const ranks = [
      lower === wanted || addresses.includes(wanted),
      lower.startsWith(wanted),
      lower.includes(wanted),
      true,
    ];
    return { name, note: address ? `${kind}, ${address}` : kind, path, rank: ranks.indexOf(true) };
  };
  const pool = now();
  const hosts = pool.hosts
    .filter(host => matches(`${host.name} ${host.address}`, host.labels))
    .map(host => hit(host.name, "host", hostPath(host.name), [host.address.replace(/:\d+$/, "")]));
  const vms = pool.vms
    .filter(vm => matches([vm.name, vm.description, ...addressesOf(vm)].join(" "), vm.labels))
    .map(vm => hit(vm.name, vm.host ? `VM on ${vm.host}` : "VM", vmPath(vm.name), addressesOf(vm)));
  const volumes = pool.volumes
    .filter(volume => matches(`${volume.name} ${volume.description}`, volume.labels))
    .map(volume => hit(volume.name, "volume", volumePath(volume.name)));
  const list = (found: Hit[], noun: string, path: string): Hit[] =>
    found.length > 1
      ? [{ name: `All matching ${noun}`, note: "list", path: `${path}?find=${encodeURIComponent(text)}` }]
      : [];
  return [
    ...[...hosts, ...vms, ...volumes].sort((one, other) => one.rank - other.rank).slice(0, HITS_MAX),
    ...list(vms, "VMs", "/vms"),
    ...list(volumes, "volumes", "/volumes"),
  ];
}

export function GlobalSearch({ input }: { input: RefObject<HTMLInputElement | null> }) {
  const [text, setText] = useState("");
  const [chosen, setChosen] = useState(0);
  const [isOpen, setOpen] = useState(false);
  const navigate = useNavigate();
  const id = useId();
  const hits = useMemo(() => search(text), [text]);

  const go = (hit: Hit | undefined) => {
    if (!hit) return;
    setText("");
    setOpen(false);
    navigate(hit.path);
  };
  const press = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step && hits.length > 0) setChosen((chosen + step + hits.length) % hits.length);
    else if (event.key === "Enter") go(hits[chosen]);
    else if (event.key === "Escape") setOpen(false);
    else return;
    event.preventDefault();
  };
  const isShown = isOpen && text.trim() !== "";
  return (
    <div className="find">
      <input
        ref={input}
        type="text"
        role="combobox"
        placeholder="Find by name, IP address or label"
        aria-label="Find a VM, host or volume"
        aria-expanded={isShown}
        aria-controls={id}
        aria-activedescendant={isShown && hits[chosen] ? `${id}-${chosen}` : undefined}
        autoComplete="off"
        spellCheck={false}
        value={text}
        onChange={event => {
          setText(event.target.value);
          setChosen(0);
          setOpen(true);
        }}
        onFocus={() => setOpen(true)}
        onBlur={() => setOpen(false)}
        onKeyDown={press}
      />
      <kbd aria-hidden="true">/</kbd>
      <ul className="found" id={id} role="listbox" aria-label="Search results" hidden={!isShown}>
        {hits.map((hit, at) => (
          // biome-ignore lint/a11y/useKeyWithClickEvents: the search field handles the keyboard
          <li
            key={hit.path}
            id={`${id}-${at}`}
            role="option"
            aria-selected={at === chosen}
            // Keep the focus in the search field until the click event fires.
            onMouseDown={event => event.preventDefault()}
            onClick={() => go(hit)}
          >
            <Text>{hit.name}</Text>
            <span className="soft">{hit.note}</span>
          </li>
        ))}
        {hits.length === 0 && (
          <li role="option" aria-selected="false" aria-disabled="true" className="soft">
            {parseQuery(text).error || "No matches"}
          </li>
        )}
      </ul>
    </div>
  );
}
