import { ActionButton } from "../../actions/ActionButton.tsx";
import type { Action } from "../../actions/action.ts";
import { FaultText } from "../../actions/FaultText.tsx";
import { client } from "../../api/client.ts";
import { type Session, SessionService } from "../../api/gen/pool/v1/session_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { moment } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";
import { Text } from "../../ui/Text.tsx";

export function Sessions() {
  const answer = useQuery(signal => client(SessionService).list({}, { signal }), []);
  const sessions = answer.value?.sessions;
  if (!sessions) return answer.fault ? <FaultText fault={answer.fault} /> : <Loading rows={2} />;
  if (sessions.length === 0) return <p className="soft">No login sessions.</p>;
  const end: Action<Session> = {
    name: "End session",
    call: "SessionService/End",
    role: "viewer",
    disabledReason: () => "",
    run: async (session, meta) => {
      await client(SessionService).end({ meta, id: session.id });
      answer.again();
      return {};
    },
    command: session => ["user", "session", "end", String(session.id)],
  };
  return (
    <ul className="list">
      {sessions.map(session => (
        <li key={String(session.id)} className="row">
          <span>
            <Text>{session.user}</Text>
            {session.isCurrent && " (this session)"}{" "}
            <span className="soft">
              since {moment(session.createdMs)}, last used {moment(session.usedMs)}
            </span>
          </span>
          <ActionButton action={end} target={session} />
        </li>
      ))}
    </ul>
  );
}
