import { useState } from "react";
import { Link } from "react-router";
import { ActionButton, Button } from "../actions/ActionButton.tsx";
import { andThen } from "../actions/action.ts";
import { imageOf } from "../actions/container/source.ts";
import { DialogButton } from "../actions/DialogButton.tsx";
import { FaultText } from "../actions/FaultText.tsx";
import { isFetched, remove, update, updateNever, updateWeekly } from "../actions/template/template.ts";
import { client } from "../api/client.ts";
import { type Template, TemplateService } from "../api/gen/pool/v1/template_pb.ts";
import { useQuery } from "../api/useQuery.ts";
import { parseQuery } from "../labels/query.ts";
import { useLive, useTitle } from "../live/index.ts";
import { bytes, count, moment } from "../ui/format.ts";
import { Empty, Loading } from "../ui/Notice.tsx";
import { Search } from "../ui/Search.tsx";
import { Text } from "../ui/Text.tsx";
import { useQueryParams } from "../ui/useQueryParams.ts";
import { ImportContainer } from "./container/ImportContainer.tsx";
import { Import } from "./parts/Import.tsx";
import { EditMetadata, Metadata } from "./parts/Metadata.tsx";

export default function Templates() {
  useTitle("Templates");
  const newest = useLive(pool => pool.events.find(event => event.object.startsWith("template "))?.revision);
  const answer = useQuery(signal => client(TemplateService).list({}, { signal }), [newest]);
  const [isOpen, setOpen] = useState(false);
  const templates = answer.value?.templates;
  const [search, set] = useQueryParams();
  const find = search.get("find") ?? "";
  const query = parseQuery(find);
  const found = templates?.filter(each => query.matches(`${each.name} ${each.description}`, each.labels));
  const own = (
    <Button name="Import image" call="UploadService/Import" needs="operator" onClick={() => setOpen(true)} />
  );
  return (
    <>
      <div className="head">
        <div>
          <h1>Templates</h1>
          <p>New VMs are cloned from templates instantly, whatever the disk size.</p>
        </div>
        <div className="acts">
          {own}
          <DialogButton name="Import container image" call="ContainerImageService/Import" needs="operator">
            {close => <ImportContainer onClose={close} />}
          </DialogButton>
        </div>
      </div>
      <FaultText fault={answer.fault} />
      {!templates && !answer.fault && <Loading />}
      {templates?.length === 0 && (
        <Empty
          title="No templates"
          action={
            <Link className="btn main" to="/vms/new">
              Create VM
            </Link>
          }
        >
          Create a VM and choose an operating system: its image is downloaded and kept as a template. You can
          also import your own image.
        </Empty>
      )}
      {templates && (templates.length > 1 || find) && (
        <div className="tools" style={{ marginBottom: 24 }}>
          <Search
            value={find}
            label="Search templates"
            placeholder="Search templates, or env=prod"
            onChange={value => set("find", value)}
          />
          <span className="soft" role="status">
            {found?.length === 0 && (query.error || "No matches")}
          </span>
        </div>
      )}
      {found?.map(template => (
        <TemplateSection key={String(template.id)} template={template} onChange={answer.again} />
      ))}
      {isOpen && <Import kind="template" onClose={() => setOpen(false)} />}
    </>
  );
}

function TemplateSection({ template, onChange }: { template: Template; onChange: () => void }) {
  const [isNewest, setNewest] = useState(false);
  const looking = andThen(update, begun => setNewest(begun.task === undefined));
  const image = imageOf(template);
  const noun = image ? "container" : "VM";
  const other = template.update === "weekly" ? updateNever : updateWeekly;
  return (
    <section>
      <div className="entry">
        <div>
          <h2>
            <Text>{template.name}</Text>
          </h2>
          <p className="soft">
            {image && <Text>{`${image.reference || "Container image"}, `}</Text>}
            {count(template.vms.length, noun)}
            {template.update === "weekly" && ", checked for updates weekly"}
          </p>
          <Metadata kind="template" object={template} />
          {isNewest && <p role="status">The template is up to date.</p>}
        </div>
        <div className="acts">
          <Link
            className="btn"
            to={`/vms/new?${image ? "container&" : ""}from=${encodeURIComponent(template.name)}`}
          >
            Create {noun}
          </Link>
          {isFetched(template) && <ActionButton action={looking} target={template} />}
          {isFetched(template) && <ActionButton action={andThen(other, onChange)} target={template} />}
          <EditMetadata kind="template" object={template} onChange={onChange} />
          <ActionButton action={remove} target={template} />
        </div>
      </div>
      <ul className="list" style={{ marginTop: 8 }}>
        {template.versions.map(version => (
          <li key={version.number} className="row">
            <span>
              Version {version.number}, {moment(version.createdMs)}
              {version.user && (
                <span className="soft">
                  , user <Text>{version.user}</Text>
                </span>
              )}
            </span>
            <span className="soft">
              {bytes(version.diskBytes.reduce((sum, each) => sum + each, 0n))} on{" "}
              {count(version.hosts.length, "host")}
            </span>
          </li>
        ))}
      </ul>
    </section>
  );
}
