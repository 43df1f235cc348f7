import { FaultText } from "../../actions/FaultText.tsx";
import { client } from "../../api/client.ts";
import { PoolService } from "../../api/gen/pool/v1/pool_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { count } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";
import { Text } from "../../ui/Text.tsx";

const SHOWN_MAX = 20;

/** Lists the migrations that a rebalance would start, with reasons. */
export function BalancePlan() {
  const answer = useQuery(signal => client(PoolService).balancePlan({}, { signal }), []);
  const moves = answer.value?.moves;
  if (!moves) return answer.fault ? <FaultText fault={answer.fault} /> : <Loading rows={2} />;
  if (moves.length === 0) return <p role="status">No migrations are needed.</p>;
  return (
    <>
      <ul className="list" aria-label="Planned migrations">
        {moves.slice(0, SHOWN_MAX).map(({ vm, source, target, reason }) => (
          <li key={vm}>
            <Text>{vm}</Text> from <Text>{source}</Text> to <Text>{target}</Text>
            <span className="soft">
              : <Text>{reason}</Text>
            </span>
          </li>
        ))}
      </ul>
      {moves.length > SHOWN_MAX && <p>And {count(moves.length - SHOWN_MAX, "more VM")}.</p>}
    </>
  );
}
