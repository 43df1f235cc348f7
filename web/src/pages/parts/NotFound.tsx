import { useEffect, useState } from "react";
import { Link } from "react-router";
import { client } from "../../api/client.ts";
import { EventService } from "../../api/gen/pool/v1/pool_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { objectOf } from "../../display.ts";
import { Loading } from "../../ui/Notice.tsx";
import { Text } from "../../ui/Text.tsx";
import { Events } from "./Events.tsx";

/** The stream delivers a new object up to half a second after the call that has created it. */
const GRACE_MS = 700;

/** The page for a missing object. Its last events show who deleted it and when. */
export function NotFound({ object, noun, list }: { object: string; noun: string; list: string }) {
  const events = useQuery(signal => client(EventService).list({ object, limit: 5 }, { signal }), [object]);
  const found = events.value?.events;
  const [isDue, setDue] = useState(false);
  useEffect(() => {
    const timer = setTimeout(() => setDue(true), GRACE_MS);
    return () => clearTimeout(timer);
  }, []);
  if (!isDue) return <Loading />;
  return (
    <div className="empty">
      <h2>
        There is no {noun} named <Text>{objectOf(object).name}</Text>
      </h2>
      {found?.length === 0 ? (
        <p>No events mention this name.</p>
      ) : (
        <Events events={found} fault={events.fault} about={object} />
      )}
      <div className="acts" style={{ marginTop: 16 }}>
        <Link className="btn" to={list}>
          All {noun}s
        </Link>
      </div>
    </div>
  );
}
