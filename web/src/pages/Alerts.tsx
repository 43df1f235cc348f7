import { Link } from "react-router";
import { client } from "../api/client.ts";
import { SilenceService } from "../api/gen/pool/v1/notification_pb.ts";
import type { Alert } from "../api/model.ts";
import { useQuery } from "../api/useQuery.ts";
import { alertLink, alertTone } from "../display.ts";
import { useIsReady, useLive, useTitle } from "../live/index.ts";
import { useMay } from "../live/session.ts";
import { useClock } from "../live/useClock.ts";
import { moment } from "../ui/format.ts";
import { Loading } from "../ui/Notice.tsx";
import type { Field } from "../ui/Records.tsx";
import { Note, Records } from "../ui/Records.tsx";
import { State } from "../ui/State.tsx";
import { Text } from "../ui/Text.tsx";
import { Channels } from "./alerts/Channels.tsx";
import { SilenceButton, Silences } from "./alerts/Silences.tsx";
import { remedyOf } from "./pool/remedy.ts";

/** Silences expire and deliveries fail without an event, so their lists are polled. */
const REFRESH_MS = 10_000;

const FIELDS: readonly Field<Alert>[] = [
  { head: "Severity", cell: alert => <State tone={alertTone(alert)}>{alert.severity}</State> },
  { head: "Alert", cell: alert => alert.alert, isShort: true },
  {
    head: "Object",
    cell: alert => {
      const link = alertLink(alert);
      const name = <Text>{alert.object}</Text>;
      return link ? <Link to={link.path}>{name}</Link> : name;
    },
  },
  {
    head: "Problem",
    width: "42%",
    cell: alert => (
      <>
        <Text>{alert.message}</Text>
        <Note text={remedyOf(alert)} />
      </>
    ),
  },
  { head: "Since", cell: alert => moment(alert.sinceMs), isShort: true },
  {
    head: "State",
    isShort: true,
    cell: alert => (
      <>
        {alert.state}
        {alert.silencedUntilMs > 0n && <Note text={`silenced until ${moment(alert.silencedUntilMs)}`} />}
      </>
    ),
  },
];

/** Critical alerts come first, and within a severity the raised ones. */
const rankOf = (alert: Alert): number =>
  (alert.severity === "critical" ? 0 : 2) + (alert.state === "raised" ? 0 : 1);

export default function Alerts() {
  useTitle("Alerts");
  const alerts = useLive(pool => pool.alerts);
  const may = useMay();
  const tick = useClock(REFRESH_MS);
  const silences = useQuery(
    async signal =>
      may("SilenceService/List") ? (await client(SilenceService).list({}, { signal })).silences : [],
    [tick],
  );
  if (!useIsReady()) return <Loading />;
  const pending = alerts.filter(alert => alert.state === "pending").length;
  return (
    <>
      <div className="head">
        <div>
          <h1>Alerts</h1>
          {pending > 0 && (
            <p>
              {alerts.length - pending} raised, {pending} pending. A pending alert is sent only if it
              persists.
            </p>
          )}
        </div>
        <Link to="/activity?kind=alert">View history</Link>
      </div>
      <section>
        <Records
          label="Alerts"
          rows={alerts.toSorted((one, other) => rankOf(one) - rankOf(other))}
          id={alert => `${alert.alert} ${alert.object}`}
          fields={FIELDS}
          actions={alert =>
            alert.silencedUntilMs === 0n && <SilenceButton alert={alert} onDone={silences.again} />
          }
          empty="No alerts are raised or pending."
        />
      </section>
      {may("SilenceService/List") && <Silences answer={silences} />}
      {may("NotificationService/List") && <Channels tick={tick} />}
    </>
  );
}
