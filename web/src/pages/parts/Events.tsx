import { summarize } from "../../activity/sentences.ts";
import type { Event } from "../../api/gen/pool/v1/common_pb.ts";
import { exact, moment } from "../../ui/format.ts";
import { Text } from "../../ui/Text.tsx";
import { ObjectLink } from "./Link.tsx";

interface Properties {
  events: readonly Event[];
  /** The object of the page, which is not linked. */
  about?: string;
  /** Whether to show every event, in the daemon's words. */
  isRaw?: boolean;
}

/** Lists events, newest first. */
export function Events({ events, about, isRaw }: Properties) {
  if (events.length === 0) return <p className="soft">No events.</p>;
  const rows = isRaw
    ? events.map(event => ({ event, noun: "", name: event.object, rest: `: ${event.message}` }))
    : summarize(events);
  return (
    <ul className="list ev">
      {rows.map(({ event, noun, name, rest }) => (
        <li key={`${event.revision}.${event.ordinal}`}>
          <time
            className="soft"
            dateTime={new Date(Number(event.timeMs)).toISOString()}
            title={exact(event.timeMs)}
          >
            {moment(event.timeMs)}
          </time>
          <span>
            {noun}{" "}
            {event.object === about ? <Text>{name}</Text> : <ObjectLink object={event.object} text={name} />}
            <Text>{rest}</Text>
          </span>
        </li>
      ))}
    </ul>
  );
}
