import { useState } from "react";
import { ActionButton, Button, FaultText } from "../../actions/ActionButton.tsx";
import { andThen } from "../../actions/action.ts";
import { saveToken } from "../../actions/configuration.ts";
import { useRun } from "../../actions/useRun.ts";
import { createToken, revoke, timeMistake, tokenCommandOf } from "../../actions/user.ts";
import { client } from "../../api/client.ts";
import { type AccessToken, UserService } from "../../api/gen/pool/v1/pool_pb.ts";
import { useAnswer } from "../../api/useAnswer.ts";
import { ROLES } from "../../live/session.ts";
import { useUnsaved } from "../../live/unsaved.ts";
import { Command, Secret } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { Check, Select, TextField } from "../../ui/Form.tsx";
import { moment } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";
import { quoted } from "../../ui/shell.ts";
import { Text } from "../../ui/Text.tsx";

/** With which programs act for a user. */
export function Tokens() {
  const answer = useAnswer(signal => client(UserService).listTokens({}, { signal }), []);
  const [isOpen, setOpen] = useState(false);
  const tokens = answer.value?.tokens;
  if (!tokens) return answer.fault ? <FaultText fault={answer.fault} /> : <Loading rows={1} />;
  const revocation = andThen(revoke, answer.again);
  return (
    <>
      {tokens.length === 0 && <p className="soft">There is none. With one a program acts for a user.</p>}
      <ul className="list" aria-label="Access tokens">
        {tokens.map(token => (
          <li key={String(token.id)} className="row">
            <span>
              token-{String(token.id)} of <Text>{token.user}</Text>, {token.role}
              {token.restricted && ", restricted"}{" "}
              <span className="soft">
                {token.state === "expired" ? "expired" : `until ${moment(token.expiresMs)}`}
              </span>
            </span>
            <ActionButton action={revocation} target={token} />
          </li>
        ))}
      </ul>
      <div className="acts" style={{ marginTop: 12 }}>
        <Button
          name="Create a token"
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
  const answer = useAnswer(signal => client(UserService).list({}, { signal }), []);
  const [chosen, setChosen] = useState({ user: "", role: "viewer", time: "30d" });
  const [restricted, setRestricted] = useState(false);
  const [made, setMade] = useState<AccessToken>();
  const run = useRun();
  if (made) return <Made token={made} onClose={onClose} />;
  const users = answer.value?.users ?? [];
  const user = users.find(each => each.name === chosen.user) ?? users[0];
  // A token may do what its user may, at most.
  const roles = ROLES.slice(0, ROLES.indexOf(user?.role ?? "viewer") + 1);
  const role = roles.includes(chosen.role) ? chosen.role : "viewer";
  const draft = { user: user?.name ?? "", role, time: chosen.time, restricted };
  const mistake = timeMistake(draft);
  const isReady = user !== undefined && !mistake && !run.isBusy;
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
    <Dialog title="Create a token" onClose={onClose}>
      <form
        onSubmit={event => {
          event.preventDefault();
          if (isReady) void make();
        }}
      >
        <div className="body">
          <p>With it a program acts for a user, without a certificate.</p>
          <Select
            label="User"
            options={users.map(({ name }) => ({ value: name, label: name }))}
            {...field("user")}
          />
          <Select label="Role" options={roles.map(value => ({ value, label: value }))} {...field("role")} />
          <TextField label="Valid for" why={mistake || undefined} {...field("time")} />
          <Check
            label="Restricted: it can't grant lasting access"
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

function Made({ token, onClose }: { token: AccessToken; onClose: () => void }) {
  // Nobody can show it again.
  useUnsaved(true);
  return (
    <Dialog title={`token-${token.id}`} onClose={onClose}>
      <div className="body">
        <p>It is shown only now, and good until {moment(token.expiresMs)}.</p>
        <p>Programs send it in the header “authorization: Bearer TOKEN”.</p>
        <Secret text={token.token} />
      </div>
      <div className="acts">
        <button type="button" className="btn" onClick={() => saveToken(token)}>
          Save it for poolctl
        </button>
        <button type="button" className="btn main" onClick={onClose}>
          Close
        </button>
      </div>
    </Dialog>
  );
}
