import { client } from "../../api/client.ts";
import type { OidcSpec } from "../../api/gen/pool/v1/login_pb.ts";
import { OidcService } from "../../api/gen/pool/v1/login_pb.ts";
import { words } from "../../ui/format.ts";
import { option } from "../../ui/shell.ts";
import type { Action, ActionResult, Meta } from "../action.ts";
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

/** The call replaces all settings, so the changes are applied to the newest ones. Absent `groups` are unchanged. */
export async function set(
  changes: Partial<Draft>,
  groups: readonly GroupMapping[] | undefined,
  meta: Meta,
): Promise<ActionResult> {
  const { spec } = await client(OidcService).show({});
  const draft = { ...draftOf(spec), ...changes };
  const mappings = (groups ?? spec?.mappings ?? []).map(each => ({
    group: each.group,
    role: each.role,
    selector: limitOf(each),
  }));
  await client(OidcService).set({
    meta,
    spec: { ...draft, issuer: draft.issuer.trim(), scopes: words(draft.scopes), mappings },
  });
  return {};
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
  run: async (_, meta) => {
    await client(OidcService).disable({ meta });
    return {};
  },
  command: () => ["oidc", "disable"],
};
