import { readdirSync, readFileSync } from "node:fs";
import type { DescService } from "@bufbuild/protobuf";

/** Lists every mutating action and call in the console's sources, so that no new action goes untested. */

type Exports = Record<string, unknown>;
const MODULES = import.meta.glob<Exports>(["../src/actions/**/*.ts", "!**/*.test.ts", "!**/use*.ts"], {
  eager: true,
});
const GENERATED = import.meta.glob<Exports>("../src/api/gen/pool/v1/*.ts", { eager: true });

/** Parts of other actions, and helpers without a call of their own. */
const PARTS = new Set([
  "action.andThen",
  "action.calling",
  "action.callingWith",
  "action.send",
  "appliance.open",
  "configuration.saveCertificate",
  "export.readDisk",
  "export.write",
  "image.importImage",
  "saveFile.saveAs",
  "snapshot.cloneFrom",
]);

const isAction = (value: unknown): value is { alternative?: { by: object } } =>
  typeof value === "object" && value !== null && "run" in value;

/** Whether an export is a function that calls the API, such as one that submits a form. */
const isCall = (value: unknown): value is object =>
  typeof value === "function" && /^async |\b(meta|signal)\b/.test(value.toString());

/** The names of the actions that `src/actions` exports, such as `vm.stop`, and of their alternatives. */
export const ACTIONS = new Map<object, string>();
for (const [path, exports] of Object.entries(MODULES)) {
  for (const [key, value] of Object.entries(exports)) {
    const name = `${path.replace(/^.*\/|\.ts$/g, "")}.${key}`;
    if (PARTS.has(name) || !(isAction(value) || isCall(value))) continue;
    ACTIONS.set(value, name);
    if (isAction(value) && value.alternative) ACTIONS.set(value.alternative.by, `${name}.alternative`);
  }
}

/** Calls that need a browser; `pool.spec.ts` makes them. */
export const BROWSER_CALLS = [
  "ConfirmationService/Confirm",
  "ConsoleService/ScreenInput",
  "ConsoleService/Type",
  "OidcService/Begin",
  "OidcService/Disable",
  "OidcService/Finish",
  "OidcService/Set",
  "SessionService/Continue",
  "SessionService/End",
  "SessionService/Login",
  "SessionService/Logout",
];

/** Actions that `pool.spec.ts` runs, because its hosts can reach a provider on loopback. */
export const BROWSER_ACTIONS = ["oidc.disable", "oidc.set"];

/** Calls and actions of `containers.spec.ts`, which boots Linux and so runs only in the long check. */
export const CONTAINER_CALLS = [
  ...["ContainerImageService/Import", "ContainerImageService/Pull", "ContainerService/Update"],
  ...["RegistryService/Add", "RegistryService/Delete", "SecretService/Create", "SecretService/Delete"],
  "RegistryService/Share",
];
export const CONTAINER_ACTIONS = [
  ...["container.run", "container.undo", "container.update", "source.obtain"],
  ...["registry.add", "registry.remove", "registry.share", "secret.remove", "secret.store"],
];

/** Finds all mutating calls in the console, such as `VmService/Stop`. Their requests have a `meta` field. */
export function changingCalls(): Set<string> {
  const services = Object.assign({}, ...Object.values(GENERATED)) as Record<string, DescService>;
  const root = new URL("../src/", import.meta.url);
  const files = readdirSync(root, { recursive: true, encoding: "utf8" });
  const calls = new Set<string>();
  for (const file of files.filter(file => /\.tsx?$/.test(file) && !/^fake\/|\.test\./.test(file))) {
    const source = readFileSync(new URL(file, root), "utf8");
    for (const [, service = "", name = ""] of source.matchAll(/(\w+Service)(?:\)\s*|\.method)\.(\w+)/g)) {
      const method = services[service]?.method[name];
      if (method?.input.field.meta) calls.add(`${service}/${method.name}`);
    }
  }
  return calls;
}
