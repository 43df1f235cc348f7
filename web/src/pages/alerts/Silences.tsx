import { ActionButton } from "../../actions/ActionButton.tsx";
import { andThen } from "../../actions/action.ts";
import { DialogButton } from "../../actions/DialogButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { FormDialog } from "../../actions/FormDialog.tsx";
import { commandOf, create, remove } from "../../actions/monitoring/silence.ts";
import { useDraft } from "../../actions/useDraft.ts";
import { sentence } from "../../api/errors.ts";
import type { Silence } from "../../api/gen/pool/v1/notification_pb.ts";
import type { Alert } from "../../api/model.ts";
import type { Answer } from "../../api/useQuery.ts";
import { principalName } from "../../display.ts";
import { TextField } from "../../ui/Form.tsx";
import { moment, parseSpan } from "../../ui/format.ts";
import type { Field } from "../../ui/Records.tsx";
import { Records } from "../../ui/Records.tsx";
import { Glyph } from "../../ui/State.tsx";
import { Text } from "../../ui/Text.tsx";

const FIELDS: readonly Field<Silence>[] = [
  { head: "Alert", cell: silence => <Text>{silence.alert || "all"}</Text> },
  {
    head: "Object",
    cell: ({ object, warning }) => (
      <>
        <Text>{object || "all"}</Text>
        {warning && (
          <div className="small">
            <Glyph tone="warn" /> <Text>{sentence(warning)}</Text>
          </div>
        )}
      </>
    ),
  },
  { head: "Until", cell: silence => moment(silence.endsMs), isShort: true },
  { head: "User", cell: silence => <Text>{principalName(silence.principal)}</Text> },
  { head: "Comment", cell: silence => <Text>{silence.comment}</Text>, width: "36%" },
];

export function Silences({ answer: { value, fault, again } }: { answer: Answer<Silence[]> }) {
  return (
    <section>
      <div className="row title">
        <h2>Silences</h2>
        <SilenceButton onDone={again} />
      </div>
      <FaultText fault={fault} />
      {value && (
        <Records
          label="Silences"
          rows={value}
          id={silence => silence.id}
          fields={FIELDS}
          actions={silence => <ActionButton action={andThen(remove, again)} target={silence} />}
          empty="No silences. A silence suppresses notifications for a time, for example during maintenance."
        />
      )}
    </section>
  );
}

interface Properties {
  /** The alert that fills in the form. */
  alert?: Alert;
  onDone: () => void;
}

export function SilenceButton(properties: Properties) {
  return (
    <DialogButton
      name={properties.alert ? "Silence" : "Create silence"}
      call="SilenceService/Create"
      needs="operator"
    >
      {close => <Create {...properties} onClose={close} />}
    </DialogButton>
  );
}

function Create({ alert, onDone, onClose }: Properties & { onClose: () => void }) {
  const { draft, field, fieldErrors } = useDraft(
    { alert: alert?.alert ?? "", object: alert?.object ?? "", time: "2h", comment: "" },
    (_, { time }) => (parseSpan(time) ? {} : { time: "Enter a duration, such as 2h or 7d" }),
  );
  return (
    <FormDialog
      title="Silence alerts"
      verb={draft.alert || draft.object ? "Silence" : "Silence all alerts"}
      isReady={!fieldErrors.time}
      command={commandOf(draft)}
      submit={meta => create(draft, meta).finally(onDone)}
      onClose={onClose}
    >
      <p>Matching alerts are still listed, but no notifications are sent for them.</p>
      <div className="sizes">
        <TextField label="Alert" hint="Such as host-lost. Empty matches all." {...field("alert")} />
        <TextField label="Object" hint="Such as “host h2”. Empty matches all." {...field("object")} />
      </div>
      <TextField label="Duration" {...field("time")} />
      <TextField label="Comment" {...field("comment")} />
    </FormDialog>
  );
}
