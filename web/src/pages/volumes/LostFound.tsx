import { ActionButton } from "../../actions/ActionButton.tsx";
import type { Meta } from "../../actions/action.ts";
import { FaultText } from "../../actions/FaultText.tsx";
import { PromptButton } from "../../actions/PromptButton.tsx";
import { nameOf, remove, restore } from "../../actions/volume/recovery.ts";
import { client } from "../../api/client.ts";
import { RecoveryService } from "../../api/gen/pool/v1/recovery_pb.ts";
import type { LostFound as Data } from "../../api/model.ts";
import { useQuery } from "../../api/useQuery.ts";
import { useLive } from "../../live/index.ts";
import { bytes, moment } from "../../ui/format.ts";
import { Text } from "../../ui/Text.tsx";
import { ObjectLink } from "../parts/Link.tsx";

/** Events name lost-found data by the ID of its former volume. */
const ID = /^vol-\d+$/;

/** Lists lost-found data, which belongs to no volume. Renders nothing if there is none. */
export function LostFound() {
  const newest = useLive(
    pool => pool.events.find(event => ID.test(event.object) || event.kind === "volume.created")?.revision,
  );
  const answer = useQuery(signal => client(RecoveryService).list({}, { signal }), [newest]);
  const items = answer.value?.items ?? [];
  if (answer.fault) return <FaultText fault={answer.fault} />;
  if (items.length === 0) return null;
  // Reload after the call, because the host deletes the data only later.
  const removal = {
    ...remove,
    run: async (data: Data, meta: Meta) => {
      const begun = await remove.run(data, meta);
      answer.again();
      return begun;
    },
  };
  return (
    <section>
      <h2>Lost-found</h2>
      <p className="soft">
        Data that belongs to no volume. It can appear after the pool is recovered from a backup, or when a
        disk comes from elsewhere.
      </p>
      <ul className="list" aria-label="Lost-found">
        {items.map(data => (
          <li key={`${data.id} ${data.host}`} className="row" style={{ flexWrap: "wrap" }}>
            <span>
              <b>
                <Text>{nameOf(data)}</Text>
              </b>{" "}
              <span className="soft">
                {bytes(data.usedBytes)} on <ObjectLink object={`disk ${data.host}`} text={data.host} />,{" "}
                {whenDeleted(data)}
              </span>
            </span>
            <span className="acts">
              <PromptButton prompt={restore} target={data} />
              <ActionButton action={removal} target={data} />
            </span>
          </li>
        ))}
      </ul>
    </section>
  );
}

function whenDeleted({ state, endsMs }: Data): string {
  if (state === "deleting") return "being deleted";
  return endsMs > 0n ? `expires ${moment(endsMs)}` : "kept";
}
