import { useState } from "react";
import { ActionButton } from "../../actions/ActionButton.tsx";
import { andThen } from "../../actions/action.ts";
import type { GroupMapping } from "../../actions/admin/oidc.ts";
import { commandOf, disable, draftOf, set, setCall } from "../../actions/admin/oidc.ts";
import { DialogButton } from "../../actions/DialogButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { FormDialog } from "../../actions/FormDialog.tsx";
import { useDraft } from "../../actions/useDraft.ts";
import { client } from "../../api/client.ts";
import type { OidcSpec } from "../../api/gen/pool/v1/login_pb.ts";
import { OidcService } from "../../api/gen/pool/v1/login_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { TextField } from "../../ui/Form.tsx";
import { Loading } from "../../ui/Notice.tsx";
import type { Field } from "../../ui/Records.tsx";
import { Records } from "../../ui/Records.tsx";
import { Text } from "../../ui/Text.tsx";
import { Facts } from "../parts/Facts.tsx";
import { RIGHTS, RightsFields } from "./RightsFields.tsx";

const FIELDS: readonly Field<GroupMapping>[] = [
  { head: "Group", cell: ({ group }) => <Text>{group}</Text> },
  ...RIGHTS,
];
const NEW_MAPPING: GroupMapping = { group: "", role: "viewer", selector: "" };

/** The settings of the login by OpenID Connect. */
export function SingleSignOn() {
  const { value, fault, again } = useQuery(signal => client(OidcService).show({}, { signal }), []);
  if (!value) return fault ? <FaultText fault={fault} /> : <Loading />;
  const { spec, redirectUrls } = value;
  return (
    <div className="two">
      <div>
        <section>
          <h2>OpenID Connect</h2>
          {spec ? (
            <Facts
              facts={[
                ["Issuer", <Text key="issuer">{spec.issuer}</Text>],
                ["Client ID", <Text key="client">{spec.clientId}</Text>],
                ["Display name", spec.displayName && <Text key="name">{spec.displayName}</Text>],
              ]}
            />
          ) : (
            <p>
              Off. With single sign-on, users log in at your identity provider, and their groups determine
              their roles.
            </p>
          )}
          <div className="acts" style={{ marginTop: 12 }}>
            <DialogButton name="Configure" call="OidcService/Set" needs="admin">
              {close => <Edit spec={spec} onDone={again} onClose={close} />}
            </DialogButton>
            {spec && <ActionButton action={andThen(disable, again)} target={spec} />}
          </div>
        </section>
        {spec && (
          <section>
            <h2>Group mappings</h2>
            <Records
              label="Group mappings"
              rows={spec.mappings}
              id={each => each.group}
              fields={FIELDS}
              empty="No mappings."
            />
          </section>
        )}
      </div>
      <section>
        <h2>Redirect URLs</h2>
        <p style={{ marginBottom: 8 }}>
          Register these with the provider. If users open the console by a DNS name, use that name.
        </p>
        <ul className="list">
          {redirectUrls.map(url => (
            <li key={url}>
              <code>{url}</code>
            </li>
          ))}
        </ul>
      </section>
    </div>
  );
}

interface EditProperties {
  spec: OidcSpec | undefined;
  onDone: () => void;
  onClose: () => void;
}

function Edit({ spec, onDone, onClose }: EditProperties) {
  const { draft, changes, field } = useDraft(draftOf(spec), () => ({}));
  const [before] = useState(spec);
  const [groups, setGroups] = useState<readonly GroupMapping[]>(spec?.mappings ?? [NEW_MAPPING]);
  const edit = { before, changes, groups };
  const isSameClient = spec?.issuer === draft.issuer && spec.clientId === draft.clientId;
  return (
    <FormDialog
      title="Single sign-on"
      verb="Save"
      isReady={groups.length > 0}
      command={commandOf(draft, groups)}
      call={spec && setCall(edit, spec)}
      submit={meta => set(edit, meta).finally(onDone)}
      onClose={onClose}
    >
      <TextField
        label="Issuer URL"
        placeholder="https://login.example.org/realms/main"
        required
        {...field("issuer")}
      />
      <div className="sizes">
        <TextField label="Client ID" required autoComplete="off" {...field("clientId")} />
        <TextField
          label="Client secret"
          type="password"
          autoComplete="new-password"
          placeholder={isSameClient ? "Unchanged" : ""}
          {...field("clientSecret")}
        />
      </div>
      <Mappings groups={groups} onChange={setGroups} />
      <details>
        <summary>Advanced</summary>
        <div className="form">
          <TextField label="Display name" hint="Shown on the login button." {...field("displayName")} />
          <div className="sizes">
            <TextField label="User claim" placeholder="preferred_username" {...field("userClaim")} />
            <TextField label="Groups claim" placeholder="groups" {...field("groupsClaim")} />
          </div>
          <TextField
            label="Additional scopes"
            hint="Separate with spaces. Some providers need “groups”."
            {...field("scopes")}
          />
          <TextField
            label="CA certificate"
            hint="In PEM format, for a provider with a private CA."
            lines
            {...field("caPem")}
          />
        </div>
      </details>
    </FormDialog>
  );
}

function Mappings({
  groups,
  onChange,
}: {
  groups: readonly GroupMapping[];
  onChange: (groups: readonly GroupMapping[]) => void;
}) {
  return (
    <>
      <p>The first mapping that names one of a user's groups applies. Other users can't log in.</p>
      {groups.map((mapping, at) => (
        // biome-ignore lint/suspicious/noArrayIndexKey: a mapping has no identity other than its position
        <fieldset key={at} className="mapping" aria-label={`Mapping ${at + 1}`}>
          <TextField
            label="Group"
            required
            value={mapping.group}
            onChange={group => onChange(groups.with(at, { ...mapping, group }))}
          />
          <button type="button" className="btn" onClick={() => onChange(groups.toSpliced(at, 1))}>
            Remove
          </button>
          <RightsFields
            value={mapping}
            onChange={rights => onChange(groups.with(at, { ...mapping, ...rights }))}
          />
        </fieldset>
      ))}
      <div>
        <button type="button" className="btn" onClick={() => onChange([...groups, NEW_MAPPING])}>
          Add mapping
        </button>
      </div>
    </>
  );
}
