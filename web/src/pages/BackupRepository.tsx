import { Link, useParams } from "react-router";
import { ActionButton } from "../actions/ActionButton.tsx";
import { backUp, backUpPool, prune, removeAll, sourceOf } from "../actions/backup/repository.ts";
import { FaultText } from "../actions/FaultText.tsx";
import { useTitle } from "../live/index.ts";
import { Empty, Loading } from "../ui/Notice.tsx";
import { Text } from "../ui/Text.tsx";
import { BackupTasks } from "./backups/BackupTasks.tsx";
import { contentOf } from "./backups/content.ts";
import { isReadOnly, Repository } from "./backups/Repository.tsx";
import { useBackups } from "./backups/useBackups.ts";

/** The page of one repository, whose VM or volume may no longer exist. */
export default function BackupRepository() {
  const { target, "*": path } = useParams();
  const { value, fault } = useBackups();
  const repository = value?.repositories.find(each => each.target === target && each.path === path);
  const title = repository ? `Backups of ${repository.name || repository.path}` : "Backups";
  useTitle(title);
  if (!value) return fault ? <FaultText fault={fault} /> : <Loading />;
  if (!repository) {
    return (
      <Empty
        title="No such repository"
        action={
          <Link className="btn" to="/backups">
            View all backups
          </Link>
        }
      >
        Its backups may have been deleted, or its target removed.
      </Empty>
    );
  }
  return (
    <>
      <div className="head">
        <div>
          <h1>
            <Text>{title}</Text>
          </h1>
          <p className="wrap">
            <Text>{`${contentOf(repository)}. Repository: ${repository.path}`}</Text>
          </p>
        </div>
        {!isReadOnly(repository, value.targets) && (
          <div className="acts">
            {!repository.orphaned && (
              <ActionButton
                action={repository.content === "pool" ? backUpPool : backUp}
                target={sourceOf(repository)}
              />
            )}
            <ActionButton action={prune} target={repository} />
            <ActionButton action={removeAll} target={repository} />
          </div>
        )}
      </div>
      <BackupTasks object={`${repository.content} ${repository.name}`} />
      <Repository key={`${target} ${path}`} repository={repository} targets={value.targets} />
    </>
  );
}
