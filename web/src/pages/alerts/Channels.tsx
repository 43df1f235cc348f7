import { useState } from "react";
import { ActionButton, Button, commandLines } from "../../actions/ActionButton.tsx";
import { andThen } from "../../actions/action.ts";
import { DialogButton } from "../../actions/DialogButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { FormDialog } from "../../actions/FormDialog.tsx";
import {
  CHANNEL_TYPES,
  change,
  commandOf,
  create,
  draftOf,
  remove,
  sendTest,
  takesToken,
} from "../../actions/monitoring/channel.ts";
import { useDraft } from "../../actions/useDraft.ts";
import { useRun } from "../../actions/useRun.ts";
import { client } from "../../api/client.ts";
import type { NotificationChannel } from "../../api/gen/pool/v1/notification_pb.ts";
import { NotificationService } from "../../api/gen/pool/v1/notification_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { Select, TextField } from "../../ui/Form.tsx";
import { moment } from "../../ui/format.ts";
import { Entry, Problem } from "../backups/Entry.tsx";

const SEVERITIES = [
  { value: "warning", label: "Warnings and critical alerts" },
  { value: "critical", label: "Critical alerts only" },
];
const SECURITY = [
  { value: "starttls", label: "STARTTLS" },
  { value: "tls", label: "TLS" },
  { value: "none", label: "None" },
];
const URL_HINTS: Readonly<Record<string, string>> = {
  slack: "The URL of a Slack incoming webhook.",
  teams: "The URL of a Teams workflow that posts webhook requests to a channel.",
  ntfy: "The URL of the topic, such as https://ntfy.example.org/pool.",
  json: "Alerts are posted to this URL as JSON.",
};

/** Lists the notification channels, and reloads them when `tick` changes. */
export function Channels({ tick }: { tick: number }) {
  const { value, fault, again } = useQuery(
    signal => client(NotificationService).list({}, { signal }),
    [tick],
  );
  return (
    <section>
      <div className="row title">
        <h2>Notification channels</h2>
        <DialogButton name="Add channel" call="NotificationService/Create" needs="admin">
          {close => <Edit onDone={again} onClose={close} />}
        </DialogButton>
      </div>
      <FaultText fault={fault} />
      {value?.channels.length === 0 && (
        <p className="soft">
          No channels. Add one to receive alerts by mail, Slack, Teams, ntfy or a webhook.
        </p>
      )}
      <ul className="list" aria-label="Notification channels">
        {value?.channels.map(channel => (
          <Channel key={channel.name} channel={channel} onDone={again} />
        ))}
      </ul>
    </section>
  );
}

function Channel({ channel, onDone }: { channel: NotificationChannel; onDone: () => void }) {
  const run = useRun();
  const [isDelivered, setDelivered] = useState(false);
  const { type, severity } = draftOf(channel);
  const test = async () => {
    setDelivered(false);
    setDelivered(await run.run(meta => sendTest.run(channel, meta)));
  };
  return (
    <Entry
      name={channel.name}
      summary={`${CHANNEL_TYPES[type] ?? type} to ${channel.destination}`}
      details={[
        SEVERITIES.find(each => each.value === severity)?.label ?? severity,
        channel.sentMs > 0n && `last delivery ${moment(channel.sentMs)}`,
      ]}
      problems={
        <>
          <Problem tone="bad" text={channel.problem} />
          <FaultText fault={run.fault} />
          <div role="status">{isDelivered && "The test message was accepted."}</div>
        </>
      }
    >
      <Button
        name={sendTest.name}
        call={sendTest.call}
        needs={sendTest.role}
        command={commandLines([sendTest.command(channel)])}
        isBusy={run.isBusy}
        onClick={() => void test()}
      />
      <DialogButton name="Edit" call="NotificationService/Set" needs="admin">
        {close => <Edit channel={channel} onDone={onDone} onClose={close} />}
      </DialogButton>
      <ActionButton action={andThen(remove, onDone)} target={channel} />
    </Entry>
  );
}

interface EditProperties {
  /** Absent for a new channel. */
  channel?: NotificationChannel;
  onDone: () => void;
  onClose: () => void;
}

function Edit({ channel, onDone, onClose }: EditProperties) {
  const { draft, changes, field, isReady } = useDraft(draftOf(channel), () => ({}));
  const { webhook, mail } = channel?.spec ?? {};
  const secret = (isKept: unknown) =>
    ({
      type: "password",
      autoComplete: "new-password",
      placeholder: isKept ? "Unchanged" : "Optional",
    }) as const;
  return (
    <FormDialog
      title={channel ? `Edit ${channel.name}` : "Add notification channel"}
      verb={channel ? "Save" : "Add"}
      isReady={isReady}
      command={commandOf(channel ? "set" : "create", draft)}
      submit={meta => (channel ? change(channel.name, changes, meta) : create(draft, meta)).finally(onDone)}
      onClose={onClose}
    >
      {!channel && <TextField label="Name" required autoFocus {...field("name")} />}
      <div className="sizes">
        <Select
          label="Type"
          options={Object.entries(CHANNEL_TYPES).map(([value, label]) => ({ value, label }))}
          {...field("type")}
        />
        <Select label="Severity" options={SEVERITIES} {...field("severity")} />
      </div>
      {draft.type === "mail" ? (
        <>
          <div className="sizes">
            <TextField label="SMTP server" placeholder="mail.example.org:587" required {...field("server")} />
            <Select label="Encryption" options={SECURITY} {...field("security")} />
          </div>
          <div className="sizes">
            <TextField label="User" placeholder="Optional" autoComplete="off" {...field("user")} />
            <TextField
              label="Password"
              {...secret(mail?.user && mail.server === draft.server)}
              {...field("password")}
            />
          </div>
          <TextField label="Sender" required {...field("from")} />
          <TextField label="Recipients" hint="Separate with commas." required {...field("to")} />
        </>
      ) : (
        <>
          <TextField
            label="URL"
            hint={URL_HINTS[draft.type]}
            autoComplete="off"
            placeholder={webhook ? "Unchanged" : ""}
            required={!webhook}
            {...field("url")}
          />
          {takesToken(draft.type) && (
            <TextField label="Bearer token" {...secret(webhook)} {...field("token")} />
          )}
        </>
      )}
      <details>
        <summary>Advanced</summary>
        <TextField
          label="CA certificate"
          hint="In PEM format, for a server with a private CA."
          lines
          {...field("caPem")}
        />
      </details>
    </FormDialog>
  );
}
