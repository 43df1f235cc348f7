import { lazy, Suspense, useDeferredValue, useEffect, useState } from "react";
import { Route, Routes, useMatch } from "react-router";
import { Frame } from "./frame/Frame.tsx";
import { takePass } from "./live/failover.ts";
import { begin, useConnection } from "./live/index.ts";
import { forgetUser, loadUser, useUser } from "./live/session.ts";
import { PAGES } from "./routes.tsx";
import { Empty, Loading } from "./ui/Notice.tsx";

const Login = lazy(() => import("./pages/Login.tsx"));
const Oidc = lazy(() => import("./pages/Oidc.tsx"));
const ContinueSession = lazy(() => import("./pages/ContinueSession.tsx"));

/** The session pass in the URL after a failover from another host. Read before the first API call. */
const PASS = takePass();

export function App() {
  return useMatch("/oidc/callback") ? (
    <Suspense>
      <Oidc />
    </Suspense>
  ) : (
    <Console />
  );
}

function Console() {
  const [pass, setPass] = useState(PASS);
  const connection = useConnection();
  const user = useUser();
  const [hasUserFailed, setUserFailed] = useState(false);
  // Pages wait for the user, so that they make only the calls that the user may make. The value is deferred because
  // React keeps a Suspense fallback on the screen for at least 300 ms.
  const isUserKnown = useDeferredValue(Boolean(user) || hasUserFailed);
  useEffect(() => {
    if (!pass) begin();
  }, [pass]);
  useEffect(() => {
    if (connection.state === "out") forgetUser();
    // If this call fails, buttons stay enabled and the server still rejects forbidden calls.
    else if (!pass && !user) loadUser().catch(() => setUserFailed(connection.state === "live"));
  }, [connection.state, user, pass]);

  if (pass) {
    return (
      <Suspense>
        <ContinueSession pass={pass} onEnd={() => setPass("")} />
      </Suspense>
    );
  }
  if (connection.state === "out") {
    return (
      <Suspense>
        <Login />
      </Suspense>
    );
  }
  return (
    <Frame>
      <Suspense fallback={<Loading />}>
        {isUserKnown ? (
          <Routes>
            {PAGES.map(({ path, Component }) => (
              <Route key={path} path={path} element={<Component />} />
            ))}
            <Route
              path="*"
              element={
                <Empty title="Page not found">Choose a page from the navigation, or press / to search.</Empty>
              }
            />
          </Routes>
        ) : (
          <Loading />
        )}
      </Suspense>
    </Frame>
  );
}
