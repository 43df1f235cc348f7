import { ActionButton } from "../../actions/ActionButton.tsx";
import { andThen } from "../../actions/action.ts";
import { FaultText } from "../../actions/FaultText.tsx";
import { revokeToken } from "../../actions/host/host.ts";
import { client } from "../../api/client.ts";
import { HostService } from "../../api/gen/pool/v1/pool_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { moment } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";

/** Lists unused join tokens. `AddHost` creates them. */
export function JoinTokens() {
  const answer = useQuery(signal => client(HostService).listJoinTokens({}, { signal }), []);
  const tokens = answer.value?.tokens.filter(token => token.state === "unused");
  if (!tokens) return answer.fault ? <FaultText fault={answer.fault} /> : <Loading rows={1} />;
  if (tokens.length === 0) return <p className="soft">No unused join tokens. “Add host” creates one.</p>;
  const revocation = andThen(revokeToken, answer.again);
  return (
    <ul className="list" aria-label="Join tokens">
      {tokens.map(token => (
        <li key={String(token.id)} className="row">
          <span>
            token-{String(token.id)} <span className="soft">until {moment(token.expiresMs)}</span>
          </span>
          <ActionButton action={revocation} target={token} />
        </li>
      ))}
    </ul>
  );
}
