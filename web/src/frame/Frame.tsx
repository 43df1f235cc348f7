import { type ReactNode, useEffect, useRef, useState } from "react";
import { Link, useLocation, useNavigate, useNavigationType } from "react-router";
import { useConnection, useLive } from "../live/index.ts";
import { forbidden, useMay, useUser } from "../live/session.ts";
import { PAGES } from "../routes.tsx";
import { Text } from "../ui/Text.tsx";
import { ConfirmLogin } from "./ConfirmLogin.tsx";
import { GlobalSearch } from "./GlobalSearch.tsx";
import { Notices } from "./Notices.tsx";
import { Shortcuts, useShortcuts } from "./Shortcuts.tsx";

/** The layout around every page: navigation, search and connection status. */
export function Frame({ children }: { children: ReactNode }) {
  const main = useRef<HTMLElement>(null);
  const find = useRef<HTMLInputElement>(null);
  const [hasKeys, setKeys] = useState(false);
  const navigate = useNavigate();
  const { pathname } = useLocation();
  const type = useNavigationType();
  const user = useUser();
  const isFirst = useRef(true);

  useShortcuts({
    "/": () => find.current?.focus(),
    "?": () => setKeys(true),
    n: () => navigate("/vms/new"),
  });

  // After navigation, move the scroll position and the screen reader's focus to the top of the page.
  // biome-ignore lint/correctness/useExhaustiveDependencies: runs on each path change
  useEffect(() => {
    if (isFirst.current) {
      isFirst.current = false;
      return;
    }
    if (type === "POP") return;
    window.scrollTo(0, 0);
    main.current?.focus({ preventScroll: true });
  }, [pathname]);

  return (
    <div className="frame">
      <a className="skip" href="#main">
        Skip to content
      </a>
      <Side />
      <main id="main" ref={main} tabIndex={-1}>
        <div className="top">
          <GlobalSearch input={find} />
          {pathname !== "/vms/new" && !forbidden("VmService/Create", "operator", user) && (
            <Link className="btn main" to="/vms/new">
              Create VM
            </Link>
          )}
        </div>
        <Notices />
        {children}
      </main>
      <ConfirmLogin />
      {hasKeys && <Shortcuts onClose={() => setKeys(false)} />}
    </div>
  );
}

function Side() {
  const { pathname } = useLocation();
  const pool = useLive(snapshot => snapshot.pool?.name ?? "");
  const host = useLive(snapshot => snapshot.host);
  const connection = useConnection();
  const may = useMay();
  const user = useUser();
  return (
    <nav className="side" aria-label="Pages">
      <Link className="pool" to="/">
        <svg className="mark" viewBox="0 0 18 18" aria-hidden="true">
          <path d="M1 3h16M1 9h16M1 15h16" stroke="var(--vm1)" strokeWidth="4" />
          <path d="M3 9h5M10 3h5M6 15h5" stroke="var(--ink)" strokeWidth="4" />
        </svg>
        <Text>{pool || "Pool"}</Text>
      </Link>
      {PAGES.filter(page => page.name && (!page.reads || may(page.reads))).map(page => {
        const isHere = pathname === page.path || pathname.startsWith(`${page.path}/`);
        return (
          <Link key={page.path} to={page.path} aria-current={isHere ? "page" : undefined}>
            {page.name}
            {page.count && <Count of={page.count} />}
          </Link>
        );
      })}
      <div className="foot small soft">
        {user && (
          <>
            <Text>{user.name}</Text> ({user.role})
            <br />
            {user.selector && (
              <div>
                Limited to <Text>{user.selector}</Text>
              </div>
            )}
          </>
        )}
        {connection.state === "live"
          ? `Connected to ${host}`
          : connection.state === "opening"
            ? "Connecting"
            : "Not connected"}
      </div>
    </nav>
  );
}

function Count({ of }: { of: (typeof PAGES)[number]["count"] }) {
  const count = useLive(pool => of?.(pool) ?? 0);
  return <i>{count > 0 ? count.toLocaleString("en") : ""}</i>;
}
