import { useState } from "react";
import { Link, useParams } from "react-router";
import { ActionButton } from "../actions/ActionButton.tsx";
import { supportBundle } from "../actions/admin/support.ts";
import { FaultText } from "../actions/FaultText.tsx";
import { client } from "../api/client.ts";
import { type Fault, faultOf } from "../api/errors.ts";
import { SessionService } from "../api/gen/pool/v1/session_pb.ts";
import { currentPass, restartStream, useTitle } from "../live/index.ts";
import { forgetUser, useMay, useUser } from "../live/session.ts";
import { Text } from "../ui/Text.tsx";
import { Registries } from "./container/Registries.tsx";
import { Secrets } from "./container/Secrets.tsx";
import { Account } from "./settings/Account.tsx";
import { Balancing } from "./settings/Balancing.tsx";
import { Certificates } from "./settings/Certificates.tsx";
import { Clusters } from "./settings/Clusters.tsx";
import { Groups } from "./settings/Groups.tsx";
import { Pool } from "./settings/Pool.tsx";
import { SingleSignOn } from "./settings/SingleSignOn.tsx";
import { Tokens } from "./settings/Tokens.tsx";
import { Users } from "./settings/Users.tsx";
import { Versions } from "./settings/Versions.tsx";

/** A tab that `reads` by a call is shown only to the users who may make it. */
const TABS = [
  { path: "", name: "General", reads: "", Content: General },
  { path: "placement", name: "Placement", reads: "GroupService/List", Content: Placement },
  { path: "containers", name: "Secrets and registries", reads: "SecretService/List", Content: Containers },
  { path: "users", name: "Users and tokens", reads: "UserService/List", Content: Access },
  { path: "sso", name: "Single sign-on", reads: "OidcService/Show", Content: SingleSignOn },
  { path: "certificates", name: "Certificates", reads: "", Content: Certificates },
  { path: "account", name: "Your account", reads: "", Content: Account },
];

export default function Settings() {
  useTitle("Settings");
  const user = useUser();
  const may = useMay();
  const { tab = "" } = useParams();
  const tabs = TABS.filter(({ path, reads }) => (user?.selector ? path === "account" : !reads || may(reads)));
  const current = tabs.find(each => each.path === tab) ?? tabs[0];
  const [fault, setFault] = useState<Fault>();
  const logout = async () => {
    setFault(undefined);
    try {
      await client(SessionService).logout({});
    } catch (error) {
      const found = faultOf(error);
      // An expired session counts as logged out.
      if (!found.needsLogin) {
        setFault(found);
        return;
      }
    }
    forgetUser();
    restartStream();
  };
  return (
    <>
      <div className="head">
        <div>
          <h1>Settings</h1>
          {user && (
            <p>
              Logged in as <Text>{user.name}</Text> (role: {user.role}
              {user.selector && <Text>{`, limited to ${user.selector}`}</Text>}).
            </p>
          )}
        </div>
        {currentPass() && (
          <div className="acts">
            <button type="button" className="btn" onClick={() => void logout()}>
              Log out
            </button>
          </div>
        )}
      </div>
      <FaultText fault={fault} />
      <nav className="tabs" aria-label="Sections">
        {tabs.map(each => (
          <Link
            key={each.path}
            to={each.path ? `/settings/${each.path}` : "/settings"}
            aria-current={each === current ? "page" : undefined}
          >
            {each.name}
          </Link>
        ))}
      </nav>
      {current && <current.Content />}
    </>
  );
}

function General() {
  return (
    <div className="two">
      <section>
        <h2>Pool</h2>
        <Pool />
      </section>
      <div>
        <section>
          <h2>Versions</h2>
          <Versions />
        </section>
        <section>
          <h2>Support bundle</h2>
          <p style={{ marginBottom: 8 }}>
            Collect diagnostics for a bug report. Keys and console output are not included.
          </p>
          <ActionButton action={supportBundle} target={undefined} />
        </section>
      </div>
    </div>
  );
}

function Placement() {
  return (
    <div className="two">
      <div>
        <section>
          <h2>Groups</h2>
          <Groups />
        </section>
        <section>
          <h2>Clusters</h2>
          <Clusters />
        </section>
      </div>
      <section>
        <h2>Automatic balancing</h2>
        <Balancing />
      </section>
    </div>
  );
}

function Containers() {
  const may = useMay();
  return (
    <>
      <Secrets />
      {may("RegistryService/List") && <Registries />}
    </>
  );
}

function Access() {
  return (
    <>
      <section>
        <h2>Users</h2>
        <Users />
      </section>
      <section>
        <h2>Access tokens</h2>
        <Tokens />
      </section>
    </>
  );
}
