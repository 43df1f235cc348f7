import { lazy, Suspense, useState } from "react";
import { Link, useParams } from "react-router";
import { ActionButton, Button } from "../actions/ActionButton.tsx";
import { AskButton } from "../actions/AskButton.tsx";
import { refuses } from "../actions/export.ts";
import { MoveDialog } from "../actions/MoveDialog.tsx";
import { fromVm } from "../actions/template.ts";
import { actionsFor, clone, resumeAt } from "../actions/vm.ts";
import type { Vm as VmRow } from "../api/gen/pool/v1/pool_pb.ts";
import { useIsReady, useLive, useTitle, useVm } from "../live/index.ts";
import { Loading } from "../ui/Notice.tsx";
import { Glyph } from "../ui/State.tsx";
import { Text } from "../ui/Text.tsx";
import { takesVms, vmSentence, vmTone } from "../words.ts";
import { Gone } from "./parts/Gone.tsx";
import { Export } from "./vm/Export.tsx";
import { Overview } from "./vm/Overview.tsx";

const Console = lazy(() => import("./vm/Console.tsx"));
const Snapshots = lazy(() => import("./vm/Snapshots.tsx"));
const Settings = lazy(() => import("./vm/Settings.tsx"));

const TABS = [
  { path: "overview", name: "Overview" },
  { path: "console", name: "Console" },
  { path: "snapshots", name: "Snapshots" },
  { path: "settings", name: "Settings" },
];

export default function Vm() {
  const { name = "", tab = "overview" } = useParams();
  const vm = useVm(name);
  const isReady = useIsReady();
  useTitle(name);
  if (!isReady) return <Loading />;
  if (!vm) return <Gone object={`vm ${name}`} noun="VM" list="/vms" />;
  return (
    <>
      <Head vm={vm} />
      <nav className="tabs" aria-label={`Parts of ${vm.name}`}>
        {TABS.map(each => (
          <Link
            key={each.path}
            to={`/vms/${encodeURIComponent(vm.name)}${each.path === "overview" && vm.name !== "new" ? "" : `/${each.path}`}`}
            aria-current={each.path === tab ? "page" : undefined}
          >
            {each.name}
          </Link>
        ))}
      </nav>
      <Suspense fallback={<Loading />}>
        {tab === "console" ? (
          <Console vm={vm} key={String(vm.id)} />
        ) : tab === "snapshots" ? (
          <Snapshots vm={vm} />
        ) : tab === "settings" ? (
          <Settings vm={vm} key={String(vm.id)} />
        ) : (
          <Overview vm={vm} />
        )}
      </Suspense>
    </>
  );
}

function Head({ vm }: { vm: VmRow }) {
  const [isMoving, setMoving] = useState(false);
  const migration = useLive(pool =>
    pool.migrations.find(each => each.vm === vm.name && each.outcome === "running"),
  );
  const hosts = useLive(pool => pool.hosts)
    .filter(takesVms)
    .map(host => host.name);
  return (
    <div className="head">
      <div>
        <h1>
          <Text>{vm.name}</Text>
        </h1>
        <p role="status">
          <Glyph tone={vmTone(vm)} /> {vmSentence(vm)}{" "}
          {migration && <Link to={`/migrations/${migration.id}`}>Watch it move</Link>}
        </p>
        {vm.problem && (
          <div className="fault">
            <Text>{vm.problem}</Text>
          </div>
        )}
      </div>
      <div className="acts">
        {vm.state === "running" && (
          <Button
            name="Move"
            call="MigrationService/Start"
            needs="operator"
            onClick={() => setMoving(true)}
          />
        )}
        {!clone.refuses(vm) && <AskButton question={clone} target={vm} />}
        {!fromVm.refuses(vm) && <AskButton question={fromVm} target={vm} />}
        {!resumeAt.refuses(vm) && <AskButton question={resumeAt} target={vm} options={hosts} />}
        {!refuses({ vm, snapshot: undefined }) && <Export vm={vm} />}
        {actionsFor(vm).map(action => (
          <ActionButton key={action.name} action={action} target={vm} />
        ))}
      </div>
      {isMoving && <MoveDialog vm={vm.name} target="" onClose={() => setMoving(false)} />}
    </div>
  );
}
