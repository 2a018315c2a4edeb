import { useState } from "preact/hooks";
import { call, errorText } from "@/api/client";
import { rpc } from "@/api/rpc";
import { isClusterAdmin } from "@/api/session";
import { type BackupTarget } from "@/gen/argon/v1/backup_pb";
import { action, type Actions, on, type Values } from "@/lib/action";
import { saveFile } from "@/lib/download";
import { exactDuration } from "@/lib/format";
import { useAbortable } from "@/lib/hooks";
import { resourceKind } from "@/lib/resource";
import { type Design } from "@/lib/schema-form";
import { bandwidthField, listedProject, openJob } from "@/pages/backups/common";
import { type Kind, ResourceList } from "@/pages/resource";
import { col } from "@/ui/columns";
import { Copyable, Failure } from "@/ui/display";

const isS3 = (v: Values) => v.url.startsWith("s3:");
const isSftp = (v: Values) => v.url.startsWith("sftp:");

/** Generates a key once. A query would replace the saved key after a reconnect. */
function NewKey({ value, set }: { value: string; set(key: string): void }) {
  const [error, setError] = useState<string>();
  useAbortable(
    (signal) =>
      value ||
      call(rpc.backup.generateBackupKey, {}, { signal }).then(
        (r) => set(r.recoveryKey),
        (e) => setError(errorText(e)),
      ),
    [],
  );
  if (!value) return <Failure error={error} />;
  return (
    <>
      <Copyable text={value} />
      <button type="button" onClick={() => saveFile("argon-recovery.key", [value, "\n"])}>
        Download key
      </button>
    </>
  );
}

const keyFields: Design = {
  existing: { label: "Open an existing repository", hint: "", section: "Encryption" },
  recoveryKey: { required: true, hint: "", when: (v) => v.existing },
  newKey: {
    extra: true,
    label: "New recovery key",
    when: (v) => !v.existing,
    render: (value, set) => <NewKey value={value} set={set} />,
    hint: "The key is never shown again. If the cluster is lost, the backups cannot be restored without it.",
  },
  saved: {
    extra: true,
    label: "I have saved the key outside this cluster",
    type: "checkbox",
    required: true,
    when: (v) => v.newKey,
  },
};

export const backupTargets: Kind<"backupTarget"> = {
  ...resourceKind("backupTarget", {
    command: "backup target",
    list: "/backups/targets",
    fields: (target) => ({
      url: { flag: target && "url", required: true },
      credentials: { type: "document", required: true, when: (v) => isS3(v) || isSftp(v) },
      hostKey: { flag: "host-key", when: isSftp },
      endpoint: { flag: "endpoint", placeholder: "Amazon S3", when: isS3 },
      region: { flag: "region", when: isS3 },
      objectLock: { label: "Object Lock", flag: "object-lock", when: isS3 },
      appendOnly: { label: "Append-only", flag: "append-only" },
      ...(!target && keyFields),
      bytesPerSecond: { ...bandwidthField("No limit"), section: "Jobs" },
      projects: { label: "Projects whose members may use the target", flag: "allow-project", choose: true, hint: "" },
    }),
    prepare: (v) => ({ ...v, recoveryKey: v.recoveryKey || v.newKey }),
  }),
  actions: targetActions,
};

const addTarget = () =>
  backupTargets.create({
    label: "Add target",
    command: (v) => [
      "backup",
      "target",
      "add",
      v.name || "NAME",
      v.url || "URL",
      v.existing ? "--key-file" : "--save-key",
      "KEY_FILE",
    ],
  });

function targetActions(target: BackupTarget): Actions {
  const { meta, spec } = target;
  const { name } = meta!;
  const subject = backupTargets.subject(meta!);
  return [
    backupTargets.edit(target),
    action(rpc.backup.verifyBackups, {
      ...on(subject, "Verify", "backup verify --target"),
      description: "Every chunk must exist. In a large target, each run downloads and checks another seventh of them.",
      fields: { full: { label: "Download all chunks", type: "checkbox", flag: "full" } },
      request: (v) => ({ target: name, full: !!v.full }),
      done: openJob,
    }),
    !spec?.appendOnly &&
      !spec?.asOf &&
      action(rpc.backup.pruneBackups, {
        ...on(subject, "Prune", "backup prune --target"),
        danger: "The policies' backups that no retention rule keeps are removed.",
        fields: { dryRun: { label: "Only report what would be removed", type: "checkbox", flag: "dry-run" } },
        request: (v) => ({ target: name, dryRun: !!v.dryRun }),
        done: openJob,
      }),
    backupTargets.remove(
      target,
      "The cluster's copy of the recovery key is deleted. The backups are kept, and only your saved key can open them.",
    ),
  ];
}

function protection({ spec }: BackupTarget): string[] {
  const lock = exactDuration(spec?.objectLock?.seconds);
  return [spec?.asOf && "read-only", spec?.appendOnly && "append-only", lock && `Object Lock ${lock}`].flatMap(
    (tag) => tag || [],
  );
}

export function Targets() {
  const admin = isClusterAdmin();
  return (
    <ResourceList<"backupTarget">
      kind={backupTargets}
      project={listedProject()}
      actions={[addTarget()]}
      columns={[
        admin && col.text("URL", (t) => t.spec?.url),
        col.tags("Protection", protection),
        admin && col.tags("Projects", (t) => t.spec?.projects),
        admin && { ...col.size<BackupTarget>("Size at last prune", (t) => t.status?.storedBytes), width: 140 },
        admin && col.text("Damaged", (t) => t.status?.damagedBackupIds.length, 95),
        admin && col.text("Key fingerprint", (t) => t.status?.keyFingerprint, 160),
      ]}
    />
  );
}
