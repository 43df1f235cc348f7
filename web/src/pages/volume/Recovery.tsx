import { useState } from "react";
import { ActionButton, Button } from "../../actions/ActionButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { recover } from "../../actions/volume/recovery.ts";
import { client } from "../../api/client.ts";
import { RecoveryService } from "../../api/gen/pool/v1/recovery_pb.ts";
import type { VolumeCopy, VolumeCopyState } from "../../api/model.ts";
import { useQuery } from "../../api/useQuery.ts";
import { bytes, count, moment } from "../../ui/format.ts";
import { State, type Tone } from "../../ui/State.tsx";
import { Text } from "../../ui/Text.tsx";

/** Lists the remaining replicas of an unavailable volume, for recovery. */
export function Recovery({ volume }: { volume: string }) {
  const [isAsked, setAsked] = useState(false);
  if (isAsked) return <Comparison volume={volume} />;
  return (
    <>
      <p>
        If no complete replica returns, recover from one of the remaining replicas. Comparing them changes
        nothing.
      </p>
      <div className="acts" style={{ marginTop: 12 }}>
        <Button
          name="Compare replicas"
          call="RecoveryService/Plan"
          needs="viewer"
          command={`poolctl volume recover ${volume}`}
          onClick={() => setAsked(true)}
        />
      </div>
    </>
  );
}

function Comparison({ volume }: { volume: string }) {
  const answer = useQuery(signal => client(RecoveryService).plan({ ref: volume }, { signal }), [volume]);
  const plan = answer.value;
  if (!plan) {
    return answer.fault ? (
      <FaultText fault={answer.fault} />
    ) : (
      <p role="status">Comparing replicas. This takes up to 30 seconds…</p>
    );
  }
  if (!plan.problem) return <p>The volume is available again. No recovery is needed.</p>;
  return (
    <ul className="list" aria-label="Remaining replicas">
      {plan.copies.map(copy => (
        <li key={copy.host} className="row" style={{ flexWrap: "wrap" }}>
          <ReplicaSummary copy={copy} />
          <ActionButton action={recover} target={{ volume, copy, away: plan.away }} />
        </li>
      ))}
    </ul>
  );
}

const TONES: Partial<Record<VolumeCopyState, Tone>> = { whole: "ok", none: "off" };

function ReplicaSummary({ copy }: { copy: VolumeCopy }) {
  const { host, state, writtenMs, differsBytes, snapshots, missing } = copy;
  const isThere = state !== "none" && state !== "unreachable";
  const facts = [
    writtenMs > 0n ? `last written ${moment(writtenMs)}` : "last write time unknown",
    ...(differsBytes === undefined ? [] : [`differs from the newest replica by ${bytes(differsBytes)}`]),
    ...(snapshots > 0 ? [count(snapshots, "snapshot")] : []),
    ...(missing ? [`missing: ${missing}`] : []),
  ];
  return (
    <span>
      <State tone={TONES[state] ?? "warn"}>{state}</State> <Text>{host}</Text>
      {isThere && (
        <span className="small soft" style={{ display: "block" }}>
          <Text>{facts.join("; ")}</Text>
        </span>
      )}
    </span>
  );
}
