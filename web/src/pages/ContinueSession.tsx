import { useEffect, useState } from "react";
import { FaultText } from "../actions/FaultText.tsx";
import { client } from "../api/client.ts";
import { type Fault, faultOf } from "../api/errors.ts";
import { UserService } from "../api/gen/pool/v1/pool_pb.ts";
import { type Session, SessionService } from "../api/gen/pool/v1/session_pb.ts";
import { useTitle } from "../live/index.ts";
import { Text } from "../ui/Text.tsx";

interface Offer {
  session: Session;
  /** The user who is logged in on this host; empty if there is none. */
  present: string;
}

/** Continues a session from another host. The user must confirm, so that a crafted link cannot log anyone in. */
export default function ContinueSession({ pass, onEnd }: { pass: string; onEnd: () => void }) {
  useTitle("Continue session");
  const [offer, setOffer] = useState<Offer>();
  const [fault, setFault] = useState<Fault>();
  // biome-ignore lint/correctness/useExhaustiveDependencies: runs once per pass
  useEffect(() => {
    const arrive = async () => {
      const answer = client(UserService).whoAmI({});
      // The call fails if no user is logged in.
      const present = (await answer.catch(() => undefined))?.name ?? "";
      const session = await client(SessionService).continue({ pass, confirmed: false });
      if (session.isCurrent || session.user === present) onEnd();
      else setOffer({ session, present });
    };
    arrive().catch(error => setFault(faultOf(error)));
  }, [pass]);
  const go = () =>
    client(SessionService)
      .continue({ pass, confirmed: true })
      .then(onEnd, error => setFault(faultOf(error)));
  if (!offer && !fault) return null;
  return (
    <main className="login">
      {offer ? <Confirmation {...offer} /> : <h1>The session from the other host is no longer valid</h1>}
      <FaultText fault={fault} />
      <div className="acts">
        {offer?.present && (
          <button type="button" className="btn main" onClick={onEnd}>
            Stay logged in as <Text>{offer.present}</Text>
          </button>
        )}
        {offer && (
          <button type="button" className={offer.present ? "btn" : "btn main"} onClick={() => void go()}>
            Continue as <Text>{offer.session.user}</Text>
          </button>
        )}
        {!offer?.present && (
          <button type="button" className="btn" onClick={onEnd}>
            Log in
          </button>
        )}
      </div>
    </main>
  );
}

function Confirmation({ session, present }: Offer) {
  return (
    <>
      <h1>
        Continue as <Text>{session.user}</Text>?
      </h1>
      <div style={{ margin: "8px 0 24px" }}>
        {present && (
          <p>
            You are logged in as <Text>{present}</Text>.
          </p>
        )}
        <p>
          This link logs you in as <Text>{session.user}</Text> ({session.role}). Continue only if you came
          from another host's console, where you were logged in as this user.
        </p>
      </div>
    </>
  );
}
