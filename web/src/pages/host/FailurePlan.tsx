import { useState } from "react";
import { isUp } from "../../display.ts";
import { useLive } from "../../live/index.ts";
import { Command } from "../../ui/Command.tsx";
import { Select } from "../../ui/Form.tsx";
import { count } from "../../ui/format.ts";
import { FailureImpact } from "../pool/FailureImpact.tsx";

/** Shows the worst case for a chosen number of failed hosts. */
export function FailurePlan() {
  const up = useLive(pool => pool.hosts.filter(isUp).length);
  const [chosen, setChosen] = useState("1");
  const fail = Math.min(Number(chosen), up - 1);
  const options = Array.from({ length: up - 1 }, (_, at) => ({
    value: String(at + 1),
    label: count(at + 1, "host"),
  }));
  return (
    <div className="form">
      <Select label="Simultaneous failures" options={options} value={String(fail)} onChange={setChosen} />
      <div role="status">
        <FailureImpact fail={fail} />
      </div>
      <Command line={`poolctl ha plan --fail ${fail}`} />
    </div>
  );
}
