import { useEffect, useRef, useState } from "react";
import { FaultText } from "../../actions/FaultText.tsx";
import { client } from "../../api/client.ts";
import { HostSystemService } from "../../api/gen/pool/v1/system_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { plain } from "../../ui/plain.ts";
import { Search } from "../../ui/Search.tsx";
import { quoted } from "../../ui/shell.ts";
import { Text } from "../../ui/Text.tsx";

const LINE_LENGTH_MAX = 4000;

/** Shows the end of a host's daemon log. */
export function LogDialog({ host, onClose }: { host: string; onClose: () => void }) {
  const { value, fault, again } = useQuery(
    signal => client(HostSystemService).log({ ref: host }, { signal }),
    [host],
  );
  const [find, setFind] = useState("");
  const box = useRef<HTMLPreElement>(null);
  const text = value?.text
    .split("\n")
    .filter(line => line.toLowerCase().includes(find.toLowerCase()))
    .map(line => plain(line, LINE_LENGTH_MAX))
    .join("\n");
  useEffect(() => {
    if (text) box.current?.scrollTo(0, box.current.scrollHeight);
  }, [text]);
  return (
    <Dialog title={<Text>{`Log of ${host}`}</Text>} onClose={onClose}>
      <div className="body">
        <Search label="Filter lines" placeholder="Filter lines" value={find} onChange={setFind} />
        {/* biome-ignore lint/a11y/noNoninteractiveTabindex: the log must be scrollable by keyboard */}
        <pre className="log" ref={box} tabIndex={0}>
          {text === "" ? "No lines." : text}
        </pre>
        <Command line={quoted(["poolctl", "host", "log", host])} />
        <FaultText fault={fault} />
      </div>
      <div className="acts">
        <button type="button" className="btn" onClick={again}>
          Refresh
        </button>
        <button type="button" className="btn main" onClick={onClose}>
          Close
        </button>
      </div>
    </Dialog>
  );
}
