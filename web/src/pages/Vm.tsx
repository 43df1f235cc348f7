import { lazy, Suspense, useState } from "react";
import { Link, useParams } from "react-router";
import { ActionButton, Button } from "../actions/ActionButton.tsx";
import { MigrateDialog } from "../actions/migration/MigrateDialog.tsx";
import { PromptButton } from "../actions/PromptButton.tsx";
import { fromVm } from "../actions/template/template.ts";
import { disabledReason } from "../actions/vm/export.ts";
import { actionsFor, clone, resumeAt, startAt } from "../actions/vm/vm.ts";
import type { Vm as VmRow } from "../api/model.ts";
import { acceptsVms, canMigrate, containerState, vmSentence, vmTone } from "../display.ts";
import { useIsReady, useLive, useTitle, useVm } from "../live/index.ts";
import { Loading } from "../ui/Notice.tsx";
import { Glyph } from "../ui/State.tsx";
import { Text } from "../ui/Text.tsx";
import { EditMetadata, Metadata } from "./parts/Metadata.tsx";
import { NotFound } from "./parts/NotFound.tsx";
import { Export } from "./vm/Export.tsx";
import { Overview } from "./vm/Overview.tsx";

const Console = lazy(() => import("./vm/Console.tsx"));
const Output = lazy(() => import("./container/Output.tsx"));
const Screen = lazy(() => import("./vm/Screen.tsx"));
const Network = lazy(() => import("./vm/Network.tsx"));
const Snapshots = lazy(() => import("./vm/Snapshots.tsx"));
const Backups = lazy(() => import("./vm/Backups.tsx"));
const Settings = lazy(() => import("./vm/Settings.tsx"));

const TABS = [
  { path: "overview", name: "Overview" },
  { path: "logs", name: "Logs", when: (vm: VmRow) => vm.container },
  { path: "shell", name: "Shell", when: (vm: VmRow) => vm.container },
  { path: "screen", name: "Screen", when: (vm: VmRow) => vm.pc && !vm.container },
  { path: "console", name: "Console" },
  { path: "network", name: "Network" },
  { path: "snapshots", name: "Snapshots" },
  { path: "backups", name: "Backups" },
  { path: "settings", name: "Settings" },
];

export default function Vm() {
  const { name = "", tab = "overview" } = useParams();
  const vm = useVm(name);
  const isReady = useIsReady();
  useTitle(name);
  if (!isReady) return <Loading />;
  if (!vm) return <NotFound object={`vm ${name}`} noun="VM" list="/vms" />;
  return (
    <>
      <Head vm={vm} key={String(vm.id)} />
      <nav className="tabs" aria-label={`Sections of ${vm.name}`}>
        {TABS.filter(each => !each.when || each.when(vm)).map(each => (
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
        ) : (tab === "logs" || tab === "shell") && vm.container ? (
          <Output vm={vm} isShell={tab === "shell"} key={`${vm.id} ${tab}`} />
        ) : tab === "screen" && vm.pc ? (
          <Screen vm={vm} key={String(vm.id)} />
        ) : tab === "network" ? (
          <Network vm={vm} key={String(vm.id)} />
        ) : tab === "snapshots" ? (
          <Snapshots vm={vm} />
        ) : tab === "backups" ? (
          <Backups vm={vm} key={vm.name} />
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
  const problem = vm.problem || vm.container?.problem;
  const [isMoving, setMoving] = useState(false);
  const migration = useLive(pool =>
    pool.migrations.find(each => each.vm === vm.name && each.outcome === "running"),
  );
  const hosts = useLive(pool => pool.hosts)
    .filter(acceptsVms)
    .map(host => host.name);
  return (
    <div className="head">
      <div>
        <h1>
          <Text>{vm.name}</Text>
        </h1>
        <p role="status">
          <Glyph tone={vmTone(vm)} /> {vmSentence(vm)}{" "}
          {containerState(vm) && <Text>{`Container: ${containerState(vm)}. `}</Text>}
          {migration && <Link to={`/migrations/${migration.id}`}>View migration</Link>}
        </p>

        {problem && (
          <div className="fault">
            <Text>{problem}</Text>
          </div>
        )}
        {vm.notes.map(note => (
          <div key={note} className="small">
            <Glyph tone="warn" /> <Text>{note}</Text>
          </div>
        ))}
      </div>
      <div className="acts">
        <EditMetadata kind="vm" object={vm} />
        {canMigrate(vm) && (
          <Button
            name="Migrate"
            call="MigrationService/Start"
            needs="operator"
            onClick={() => setMoving(true)}
          />
        )}
        {!clone.disabledReason(vm) && <PromptButton prompt={clone} target={vm} />}
        {!fromVm.disabledReason(vm) && <PromptButton prompt={fromVm} target={vm} />}
        {!resumeAt.disabledReason(vm) && <PromptButton prompt={resumeAt} target={vm} options={hosts} />}
        {!disabledReason({ vm, snapshot: undefined }) && <Export vm={vm} />}
        {!startAt.disabledReason(vm) && hosts.length > 1 && (
          <PromptButton prompt={startAt} target={vm} options={hosts} />
        )}
        {actionsFor(vm).map(action => (
          <ActionButton key={action.name} action={action} target={vm} />
        ))}
      </div>
      <Metadata kind="vm" object={vm} />
      {isMoving && <MigrateDialog vm={vm.name} target="" onClose={() => setMoving(false)} />}
    </div>
  );
}
