import { useState } from "react";
import { ActionButton, Button } from "../../actions/ActionButton.tsx";
import { andThen } from "../../actions/action.ts";
import { saveToken } from "../../actions/admin/configuration.ts";
import { createToken, revoke, timeError, tokenCommandOf } from "../../actions/admin/user.ts";
import { FaultText } from "../../actions/FaultText.tsx";
import { useRun } from "../../actions/useRun.ts";
import { client } from "../../api/client.ts";
import { UserService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { AccessToken } from "../../api/model.ts";
import { useQuery } from "../../api/useQuery.ts";
import { useLive } from "../../live/index.ts";
import { ROLES } from "../../live/session.ts";
import { useUnsaved } from "../../live/unsaved.ts";
import { Command, Secret } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { Check, Select, TextField } from "../../ui/Form.tsx";
import { moment } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";
import type { Field } from "../../ui/Records.tsx";
import { Records } from "../../ui/Records.tsx";
import { quoted } from "../../ui/shell.ts";
import { Text } from "../../ui/Text.tsx";
import { RIGHTS, RightsFields } from "./RightsFields.tsx";

const FIELDS: readonly Field<AccessToken>[] = [
  { head: "Token", cell: token => `token-${token.id}${token.restricted ? " (restricted)" : ""}` },
  { head: "User", cell: token => <Text>{token.user}</Text> },
  ...RIGHTS,
  { head: "Valid until", cell: token => (token.state === "expired" ? "expired" : moment(token.expiresMs)) },
];

/** Lists, creates and revokes access tokens. */
export function Tokens() {
  const newest = useLive(pool => pool.events.find(event => event.kind === "user.changed")?.revision);
  const answer = useQuery(signal => client(UserService).listTokens({}, { signal }), [newest]);
  const [isOpen, setOpen] = useState(false);
  const tokens = answer.value?.tokens;
  if (!tokens) return answer.fault ? <FaultText fault={answer.fault} /> : <Loading rows={1} />;
  const revocation = andThen(revoke, answer.again);
  return (
    <>
      <Records
        label="Access tokens"
        rows={tokens}
        id={token => token.id}
        fields={FIELDS}
        actions={token => <ActionButton action={revocation} target={token} />}
        empty="No access tokens. A token lets a program act as a user."
      />
      <div className="acts" style={{ marginTop: 12 }}>
        <Button
          name="Create token"
          call="UserService/CreateToken"
          needs="admin"
          onClick={() => setOpen(true)}
        />
      </div>
      {isOpen && (
        <Create
          onClose={() => {
            setOpen(false);
            answer.again();
          }}
        />
      )}
    </>
  );
}

function Create({ onClose }: { onClose: () => void }) {
  const answer = useQuery(signal => client(UserService).list({}, { signal }), []);
  const [chosen, setChosen] = useState({ user: "", role: "viewer", selector: "", time: "30d" });
  const [restricted, setRestricted] = useState(false);
  const [made, setMade] = useState<AccessToken>();
  const run = useRun();
  if (made) return <CreatedToken token={made} onClose={onClose} />;
  const users = answer.value?.users.filter(each => !each.oidc) ?? [];
  const user = users.find(each => each.name === chosen.user) ?? users[0];
  // A token's role cannot exceed its user's role.
  const roles = ROLES.slice(0, ROLES.indexOf(user?.role ?? "viewer") + 1);
  const role = roles.includes(chosen.role) ? chosen.role : "viewer";
  const draft = { ...chosen, user: user?.name ?? "", role, restricted };
  const fieldError = timeError(draft);
  const isReady = user !== undefined && !fieldError && !run.isBusy;
  const field = (key: keyof typeof chosen) => ({
    value: draft[key],
    onChange: (value: string) => setChosen(now => ({ ...now, [key]: value })),
  });
  const make = () =>
    run.run(async meta => {
      setMade(await createToken(draft, meta));
      return {};
    });
  return (
    <Dialog title="Create token" onClose={onClose}>
      <form
        onSubmit={event => {
          event.preventDefault();
          if (isReady) void make();
        }}
      >
        <div className="body">
          <p>A token lets a program act as a user without a certificate.</p>
          <Select
            label="User"
            options={users.map(({ name }) => ({ value: name, label: name }))}
            {...field("user")}
          />
          <RightsFields
            roles={roles}
            value={draft}
            onChange={rights => setChosen({ ...chosen, ...rights })}
          />
          {user?.selector && (
            <p>
              <Text>{`The token also has the limit of its user, ${user.selector}.`}</Text>
            </p>
          )}
          <TextField label="Valid for" why={fieldError || undefined} {...field("time")} />
          <Check
            label="Restricted: cannot grant persistent access"
            value={restricted}
            onChange={setRestricted}
          />
          {isReady && <Command line={quoted(["poolctl", ...tokenCommandOf(draft)])} />}
          <FaultText fault={answer.fault ?? run.fault} />
        </div>
        <div className="acts">
          <button type="button" className="btn" onClick={onClose}>
            Cancel
          </button>
          <button type="submit" className="btn main" aria-disabled={!isReady || undefined}>
            {run.fault ? "Try again" : "Create"}
          </button>
        </div>
      </form>
    </Dialog>
  );
}

function CreatedToken({ token, onClose }: { token: AccessToken; onClose: () => void }) {
  // Warn before leaving the page, because the token is shown only once.
  useUnsaved(true);
  return (
    <Dialog title={`token-${token.id}`} onClose={onClose}>
      <div className="body">
        <p>The token is shown only once and is valid until {moment(token.expiresMs)}.</p>
        <p>Programs send it in the header “authorization: Bearer TOKEN”.</p>
        <Secret text={token.token} />
      </div>
      <div className="acts">
        <button type="button" className="btn" onClick={() => saveToken(token)}>
          Save poolctl configuration
        </button>
        <button type="button" className="btn main" onClick={onClose}>
          Close
        </button>
      </div>
    </Dialog>
  );
}
