import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import type { OidcSpec } from "../../api/gen/pool/v1/login_pb.ts";
import { OidcService } from "../../api/gen/pool/v1/login_pb.ts";
import { words } from "../../ui/format.ts";
import { option } from "../../ui/shell.ts";
import { type Action, type ActionResult, calling, type Meta, send } from "../action.ts";
import { mergeList } from "../useDraft.ts";
import type { Rights } from "./user.ts";
import { limitOf } from "./user.ts";

export interface GroupMapping extends Rights {
  group: string;
}

/** Returns the form values of the provider's settings. An empty secret stays unchanged. */
export const draftOf = (spec?: OidcSpec) => ({
  issuer: spec?.issuer ?? "",
  clientId: spec?.clientId ?? "",
  clientSecret: "",
  displayName: spec?.displayName ?? "",
  userClaim: spec?.userClaim ?? "",
  groupsClaim: spec?.groupsClaim ?? "",
  scopes: spec?.scopes.join(" ") ?? "",
  caPem: spec?.caPem ?? "",
});

type Draft = ReturnType<typeof draftOf>;

/** The user's edits of the settings that the form was opened with. */
export interface Edit {
  before: OidcSpec | undefined;
  changes: Partial<Draft>;
  groups: readonly GroupMapping[];
}

const encoded = (groups: readonly GroupMapping[] = []): string[] =>
  groups.map(each => JSON.stringify({ group: each.group, role: each.role, selector: limitOf(each) }));

/** The call replaces all settings, so the edits are applied to the `current` ones. */
export function setCall({ before, changes, groups }: Edit, current: OidcSpec | undefined) {
  const draft = { ...draftOf(current), ...changes };
  const merged = mergeList(encoded(before?.mappings), encoded(groups), encoded(current?.mappings));
  const mappings = merged.map((text): GroupMapping => JSON.parse(text));
  return callOf(OidcService.method.set, {
    spec: { ...draft, issuer: draft.issuer.trim(), scopes: words(draft.scopes), mappings },
  });
}

export async function set(edit: Edit, meta: Meta): Promise<ActionResult> {
  const { spec } = await client(OidcService).show({});
  return send(setCall(edit, spec), meta);
}

export const commandOf = (draft: Draft, groups: readonly GroupMapping[]): string[] => [
  ...["oidc", "set", "--issuer", draft.issuer || "URL", "--client-id", draft.clientId || "ID"],
  ...option("--client-secret-file", draft.clientSecret && "-"),
  ...groups.flatMap(each => [
    "--map",
    `${each.group || "GROUP"}=${each.role}${limitOf(each) && `:${limitOf(each)}`}`,
  ]),
  ...option("--display-name", draft.displayName),
  ...option("--user-claim", draft.userClaim),
  ...option("--groups-claim", draft.groupsClaim),
  ...words(draft.scopes).flatMap(scope => ["--scope", scope]),
  ...option("--ca-file", draft.caPem && "ca.pem"),
];

export const disable: Action<OidcSpec> = {
  name: "Disable",
  call: "OidcService/Disable",
  role: "admin",
  isDestructive: true,
  disabledReason: () => "",
  confirm: ({ issuer }) => ({
    title: "Disable single sign-on?",
    effects: [
      `Users of ${issuer} are logged out, and the settings are deleted.`,
      "Passwords and certificates keep working.",
    ],
  }),
  ...calling(() => callOf(OidcService.method.disable, {})),
  command: () => ["oidc", "disable"],
};
