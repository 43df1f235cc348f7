import { ActionButton } from "../../actions/ActionButton.tsx";
import { finish, rotate } from "../../actions/admin/ca.ts";
import { client } from "../../api/client.ts";
import { type Pool, UserService } from "../../api/gen/pool/v1/pool_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { useLive } from "../../live/index.ts";
import { forbidden, useUser } from "../../live/session.ts";
import { Command } from "../../ui/Command.tsx";
import { list, moment } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";
import { Text } from "../../ui/Text.tsx";
import { Facts } from "../parts/Facts.tsx";

/** Shows certificate expiry dates and guides the user through a CA rotation. */
export function Certificates() {
  const pool = useLive(snapshot => snapshot.pool);
  const hosts = useLive(snapshot => snapshot.hosts);
  if (!pool) return <Loading />;
  return (
    <div className="two">
      <section>
        <h2>CA rotation</h2>
        <p>
          The pool's certificate authority (CA) signs the certificates of hosts and users. Rotate it before it
          expires, or if a host's disk or a backup was stolen.
        </p>
        <Steps pool={pool} />
      </section>
      <div>
        <section>
          <h2>CA</h2>
          <Facts
            facts={[
              ["Expires", endOf(pool.caEndsMs)],
              [
                "Fingerprint",
                <code key="ca" className="wrap">
                  {pool.caFingerprint}
                </code>,
              ],
            ]}
          />
        </section>
        <section>
          <h2>Hosts</h2>
          <p className="soft">Each host renews its certificate one month before it expires.</p>
          <ul className="list" aria-label="Host certificates">
            {hosts.map(host => (
              <li key={host.name} className="row">
                <Text>{host.name}</Text>
                <span className="soft">
                  {pool.caPending.includes(host.name) && "signed by the old CA, "}
                  {endOf(host.certificateEndsMs)}
                </span>
              </li>
            ))}
          </ul>
        </section>
      </div>
    </div>
  );
}

const endOf = (ms: bigint): string => (ms > 0n ? moment(ms) : "unknown");

function Steps({ pool }: { pool: Pool }) {
  const me = useUser();
  const { caRotating, caPending } = pool;
  return (
    <ol className="steps">
      <li>
        <p>Create a new CA. The old CA stays trusted, so nothing is interrupted.</p>
        <ActionButton action={rotate} target={pool} />
      </li>
      <li>
        <p>Wait until every host has a certificate from the new CA. Hosts renew automatically.</p>
        {caRotating && (
          <p role="status">
            <b>
              {caPending.length > 0 ? `Waiting for: ${list(caPending)}` : "All hosts have a new certificate."}
            </b>
          </p>
        )}
      </li>
      <li>
        <p>
          Each user runs this command for each of their configuration files, then restarts “poolctl web”. The
          command also fetches the new CA.
        </p>
        {!forbidden("UserService/List", "admin", me) && <Users />}
        <Command line="poolctl user renew" />
        <p>Programs with an access token and a configuration file need a new token in a new file.</p>
      </li>
      <li>
        <p>Stop trusting the old CA. Certificates that it signed become invalid.</p>
        <ActionButton action={finish} target={pool} />
      </li>
    </ol>
  );
}

/** Lists the users, who must each renew their certificate. */
function Users() {
  const answer = useQuery(signal => client(UserService).list({}, { signal }), []);
  const names = answer.value?.users.filter(user => !user.oidc).map(user => user.name) ?? [];
  if (names.length === 0) return null;
  return (
    <p>
      Users: <Text>{list(names, names.length)}</Text>.
    </p>
  );
}
