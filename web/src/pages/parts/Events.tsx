import { FaultText } from "../../actions/FaultText.tsx";
import { summarize } from "../../activity/sentences.ts";
import type { Fault } from "../../api/errors.ts";
import type { Event } from "../../api/gen/pool/v1/common_pb.ts";
import { exact, moment } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";
import { Note } from "../../ui/Records.tsx";
import { Text } from "../../ui/Text.tsx";
import { ObjectLink } from "./Link.tsx";

interface Properties {
  /** `undefined` while the events load, or if loading failed with `fault`. */
  events: readonly Event[] | undefined;
  fault?: Fault | undefined;
  /** The object of the page, which is not linked. */
  about?: string;
  /** Whether to show every event, in the daemon's words. */
  isRaw?: boolean;
}

/** Lists events, newest first. */
export function Events({ events, fault, about, isRaw }: Properties) {
  if (!events) return fault ? <FaultText fault={fault} /> : <Loading rows={2} />;
  if (events.length === 0) return <p className="soft">No events.</p>;
  const rows: ReturnType<typeof summarize> = isRaw
    ? events.map(event => ({ event, noun: "", name: event.object, rest: `: ${event.message}` }))
    : summarize(events);
  return (
    <ul className="list ev">
      {rows.map(({ event, noun, name, rest, object = event.object }) => (
        <li key={`${event.revision}.${event.ordinal}`}>
          <time
            className="soft"
            dateTime={new Date(Number(event.timeMs)).toISOString()}
            title={exact(event.timeMs)}
          >
            {moment(event.timeMs)}
          </time>
          <div>
            {noun} {object === about ? <Text>{name}</Text> : <ObjectLink object={object} text={name} />}
            <Text>{rest}</Text>
            {event.changes.map(change => (
              <Note key={change} text={change} />
            ))}
          </div>
        </li>
      ))}
    </ul>
  );
}
