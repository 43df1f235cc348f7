import { useEffect, useState } from "react";
import { type FailoverTarget, failoverTargets, firstAlive, sameRoute } from "../live/failover.ts";
import { currentPass, now, useConnection, useLive } from "../live/index.ts";
import { hasUnsaved } from "../live/unsaved.ts";
import { count, duration, exact, list } from "../ui/format.ts";
import { Strip } from "../ui/Notice.tsx";

/** Interval between searches for a responding host. */
const ROUND_MS = 5000;
const LINKS_MAX = 4;

/** Shows a banner when the data is stale or the pool has no quorum. */
export function Notices() {
  const connection = useConnection();
  const age = useLive(pool => pool.stateAgeMs);
  const missing = useLive(pool => pool.missingHosts);
  const hosts = useLive(pool => pool.hosts.length);
  if (connection.state === "silent") return <Disconnected sinceMs={connection.sinceMs} />;
  if (age === 0) return null;
  const left = hosts - missing.length;
  return (
    <Strip kind="b">
      <span>
        <b>
          No quorum{missing.length > 0 && ` (${left} of ${count(hosts, "host")} responding)`}: changes are not
          possible.
        </b>{" "}
        VMs pause, and resume when quorum is restored. {missing.length > 0 && `Missing: ${list(missing)}. `}
        The data shown is {duration(age)} old.
      </span>
    </Strip>
  );
}

function Disconnected({ sinceMs }: { sinceMs: number }) {
  const here = now().host;
  const [place, setPlace] = useState<FailoverTarget>();
  useEffect(() => {
    // Without a pass there is no cookie session, and `poolctl web` handles failover itself.
    if (!currentPass()) return;
    const places = failoverTargets(now().hosts, here);
    let isOver = false;
    let timer: ReturnType<typeof setTimeout> | undefined;
    const look = async () => {
      const found = places.length > 0 ? await firstAlive(places) : undefined;
      if (isOver) return;
      setPlace(found);
      // Do not navigate away from unsaved form input.
      if (found && !hasUnsaved()) location.assign(sameRoute(found, currentPass()));
      else timer = setTimeout(look, ROUND_MS);
    };
    void look();
    return () => {
      isOver = true;
      clearTimeout(timer);
    };
  }, [here]);
  return (
    <Strip kind="w">
      <span>
        <b>{here || "The host"} is not responding.</b> {here && `The data shown is from ${exact(sinceMs)}. `}
        {place ? `${place.host} is available.` : "Reconnecting."}
      </span>
      {place && (
        // A button, not a link: the URL contains the session pass, which must not be visible.
        <button
          type="button"
          className="btn"
          onClick={() => location.assign(sameRoute(place, currentPass()))}
        >
          Switch to {place.host}
        </button>
      )}
      {/* A probe fails if the browser does not trust the host's certificate yet, but a link lets the user accept it. */}
      {!place &&
        currentPass() &&
        failoverTargets(now().hosts, here)
          .slice(0, LINKS_MAX)
          .map(other => (
            <a key={other.host} className="btn" href={sameRoute(other, "")}>
              Open {other.host}
            </a>
          ))}
    </Strip>
  );
}
