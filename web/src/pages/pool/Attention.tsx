import type { ReactNode } from "react";
import { Link } from "react-router";
import { ActionButton } from "../../actions/ActionButton.tsx";
import { raiseReplicas } from "../../actions/volume/volume.ts";
import type { Alert, Volume } from "../../api/model.ts";
import { alertLink, alertTone, vmPath, volumePath } from "../../display.ts";
import { useLive } from "../../live/index.ts";
import { count, duration, list, moment } from "../../ui/format.ts";
import { Glyph, type Tone } from "../../ui/State.tsx";
import { Text } from "../../ui/Text.tsx";
import { remedyOf } from "./remedy.ts";

/** Maximum number of alerts shown. Critical alerts come first. */
const ALERTS_MAX = 6;

interface Row {
  name: string;
  text: ReactNode;
}

/** Lists current problems with their remedies. Critical alerts are shown without waiting for their delay. */
export function Attention() {
  const alerts = useLive(pool => pool.alerts);
  const volumes = useLive(pool => pool.volumes);
  const warnings = useLive(pool => pool.pool?.warnings) ?? [];
  const failed = useLive(pool => pool.vms).filter(vm => vm.state === "failed");
  const volatile = useLive(pool => pool.hosts).flatMap(host => host.volatileDisks);
  const short = volumes.filter(volume => volume.health === "degraded");
  const hasOwnLine = (alert: Alert) =>
    alert.alert === "volume-short" ||
    (alert.alert === "vm-down" && failed.some(vm => alert.object === `vm ${vm.name}`)) ||
    warnings.some(warning => warning.startsWith(alert.message));
  const shown = alerts.filter(
    alert => !hasOwnLine(alert) && (alert.state !== "pending" || isCritical(alert)),
  );
  const sorted = shown.toSorted((one, other) => Number(isCritical(other)) - Number(isCritical(one)));
  if ([failed, sorted, short, warnings, volatile].every(items => items.length === 0)) {
    return <p className="soft">Nothing needs your attention.</p>;
  }
  const below = volumes.filter(volume => volume.belowDefault);
  return (
    <div className="need">
      {failed.slice(0, ALERTS_MAX).map(vm => (
        <Item
          key={String(vm.id)}
          tone="bad"
          title={<Text>{`VM ${vm.name} is down`}</Text>}
          rows={[{ name: "Cause", text: <Text>{vm.problem}</Text> }]}
          link={{ path: vmPath(vm.name), text: `Open VM ${vm.name}` }}
        />
      ))}
      {failed.length > ALERTS_MAX && (
        <p>
          <Link to="/vms?state=failed">View all {failed.length} failed VMs</Link>
        </p>
      )}
      {sorted.slice(0, ALERTS_MAX).map(alert => (
        <AlertItem key={`${alert.alert} ${alert.object}`} alert={alert} />
      ))}
      {sorted.length > ALERTS_MAX && (
        <p>
          <Link to="/alerts">View all {alerts.length} alerts</Link>
        </p>
      )}
      {short.length > 0 && <DegradedVolumes volumes={short} />}
      {volatile.length > 0 && (
        <Item
          tone="warn"
          title={<Text>{`In-memory disks lose their data at reboot: ${list(volatile)}`}</Text>}
          rows={[]}
        />
      )}
      {warnings.map(warning => (
        <Item
          key={warning}
          tone="warn"
          title={<Text>{warning}</Text>}
          rows={
            warning.includes(raiseReplicas.command(below).join(" "))
              ? [{ name: "Action", text: <ActionButton action={raiseReplicas} target={below} /> }]
              : []
          }
        />
      ))}
    </div>
  );
}

const isCritical = (alert: Alert): boolean => alert.severity === "critical";

function AlertItem({ alert }: { alert: Alert }) {
  const rows: Row[] = [
    { name: "Since", text: `${moment(alert.sinceMs)} (${duration(Date.now() - Number(alert.sinceMs))})` },
  ];
  if (alert.silencedUntilMs > 0n)
    rows.push({ name: "Silenced", text: `until ${moment(alert.silencedUntilMs)}` });
  const remedy = remedyOf(alert);
  if (remedy) rows.push({ name: "Action", text: <Text>{remedy}</Text> });
  return (
    <Item tone={alertTone(alert)} title={<Text>{alert.message}</Text>} rows={rows} link={alertLink(alert)} />
  );
}

function DegradedVolumes({ volumes }: { volumes: readonly Volume[] }) {
  const first = volumes[0];
  const inSync = (volume: Volume) => volume.replicas.filter(replica => replica.state === "in-sync").length;
  const same = volumes.every(
    volume => first && inSync(volume) === inSync(first) && volume.replicasWanted === first.replicasWanted,
  );
  const have =
    same && first
      ? `${inSync(first)} of ${count(first.replicasWanted, "replica")}`
      : "fewer replicas than configured";
  const verb = volumes.length === 1 ? "has" : "have";
  const pending = volumes.find(volume => volume.pending)?.pending;
  return (
    <Item
      tone="warn"
      title={`${count(volumes.length, "volume")} ${verb} ${have}`}
      rows={pending ? [{ name: "Status", text: <Text>{pending}</Text> }] : []}
      link={{
        path: volumes.length === 1 && first ? volumePath(first.name) : "/volumes?health=degraded",
        text: "View details",
      }}
    />
  );
}

interface ItemProperties {
  tone: Tone;
  title: ReactNode;
  rows: readonly Row[];
  link?: { path: string; text: string } | undefined;
}

function Item({ tone, title, rows, link }: ItemProperties) {
  return (
    <article>
      <Glyph tone={tone} />
      <div>
        <div className="row">
          <h3>{title}</h3>
          {link && (
            <Link to={link.path} style={{ flex: "none" }}>
              {link.text}
            </Link>
          )}
        </div>
        {rows.length > 0 && (
          <dl>
            {rows.map(row => (
              <div key={row.name}>
                <dt>{row.name}</dt>
                <dd className="wrap">{row.text}</dd>
              </div>
            ))}
          </dl>
        )}
      </div>
    </article>
  );
}
