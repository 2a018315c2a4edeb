import { useState } from "preact/hooks";
import { call, errorText, pinned } from "@/api/client";
import { rpc } from "@/api/rpc";
import { isClusterAdmin } from "@/api/session";
import { live, names } from "@/api/store";
import { type BackupTarget, type BackupTargetSpec } from "@/gen/argon/v1/backup_pb";
import { action, type Actions, type Field, on, type Values } from "@/lib/action";
import { saveFile } from "@/lib/download";
import { exactDuration } from "@/lib/format";
import { useAbortable } from "@/lib/hooks";
import { lines, parseDuration, parseSize, parseTime } from "@/lib/parse";
import { resourceKind, useResources } from "@/lib/resource";
import { bandwidthField, listedProject, openJob } from "@/pages/backups/common";
import { col } from "@/ui/columns";
import { Copyable, Failure } from "@/ui/display";
import { List } from "@/ui/table";

const isS3 = (v: Values) => v.url.startsWith("s3:");
const isSftp = (v: Values) => v.url.startsWith("sftp:");

function locationFields(spec?: BackupTargetSpec): Record<string, Field> {
  return {
    url: {
      label: "URL",
      flag: spec && "url",
      required: true,
      value: spec?.url,
      hint: "s3://BUCKET/PREFIX, sftp://USER@HOST/PATH or a directory.",
    },
    credentials: {
      label: "Credentials",
      type: "document",
      flag: "credentials-file",
      required: !spec,
      placeholder: spec && "Unchanged",
      hint: "S3: ACCESS_KEY:SECRET_KEY. SFTP: a private key or a password.",
      when: (v) => isS3(v) || isSftp(v),
    },
    host_key: {
      label: "Host key fingerprint",
      flag: "host-key",
      value: spec?.hostKey,
      placeholder: "SHA256:…",
      when: isSftp,
    },
    ca_pem: {
      label: "CA certificates",
      type: "document",
      flag: "ca-file",
      value: spec?.caPem,
      placeholder: "System roots",
      when: isS3,
    },
    endpoint: { label: "Endpoint", flag: "endpoint", value: spec?.endpoint, placeholder: "Amazon S3", when: isS3 },
    region: { label: "Region", flag: "region", value: spec?.region, when: isS3 },
    object_lock: {
      label: "Object Lock",
      flag: "object-lock",
      value: exactDuration(spec?.objectLock?.seconds),
      hint: "A period such as 30d. Nobody can shorten a lock.",
      when: isS3,
    },
    as_of: {
      label: "Read-only view as of",
      flag: "as-of",
      value: spec?.asOf,
      placeholder: "YYYY-MM-DD HH:MM",
      when: isS3,
    },
    append_only: {
      label: "Append-only",
      type: "checkbox",
      flag: "append-only",
      value: spec?.appendOnly,
      hint: "The cluster never removes backups or chunks.",
    },
  };
}

function jobFields(spec?: BackupTargetSpec): Record<string, Field> {
  const hint = 'A cron expression in UTC, or "never".';
  return {
    bytes_per_second: { ...bandwidthField("No limit", spec?.bytesPerSecond), section: "Jobs" },
    max_jobs: { label: "Concurrent backups", type: "number", flag: "max-jobs", value: spec?.maxJobs, placeholder: "4" },
    verify_schedule: {
      label: "Verification schedule",
      flag: "verify-schedule",
      value: spec?.verifySchedule,
      placeholder: "Weekly",
      hint,
    },
    prune_schedule: {
      label: "Prune schedule",
      flag: "prune-schedule",
      value: spec?.pruneSchedule,
      placeholder: "Daily",
      hint,
    },
    projects: {
      label: "Projects whose members may use the target",
      type: "list",
      flag: "allow-project",
      value: spec?.projects,
      options: names(live.project.all),
    },
  };
}

const parseSpec = (v: Values) => ({
  url: v.url,
  hostKey: v.host_key,
  caPem: v.ca_pem,
  endpoint: v.endpoint,
  region: v.region,
  objectLock: parseDuration(v.object_lock),
  asOf: v.as_of && parseTime(v.as_of).toISOString(),
  appendOnly: !!v.append_only,
  bytesPerSecond: parseSize(v.bytes_per_second),
  maxJobs: Number(v.max_jobs),
  verifySchedule: v.verify_schedule,
  pruneSchedule: v.prune_schedule,
  projects: lines(v.projects),
  credentials: v.credentials,
  recoveryKey: v.key || v.newKey,
  existing: !!v.existing,
});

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

const keyFields: Record<string, Field> = {
  existing: { label: "Open an existing repository", type: "checkbox", section: "Encryption" },
  key: { label: "Recovery key", type: "password", required: true, when: (v) => v.existing },
  newKey: {
    label: "New recovery key",
    when: (v) => !v.existing,
    render: (value, set) => <NewKey value={value} set={set} />,
    hint: "The key is never shown again. If the cluster is lost, the backups cannot be restored without it.",
  },
  saved: {
    label: "I have saved the key outside this cluster",
    type: "checkbox",
    required: true,
    when: (v) => v.newKey,
  },
};

const targetKind = resourceKind("backupTarget", {
  command: "backup target",
  fields: (spec) => ({ ...locationFields(spec), ...(!spec && keyFields), ...jobFields(spec) }),
  createWords: (v) => ["add", v.name || "NAME", v.url || "URL"],
  createFlags: (v) => [v.existing ? "--key-file" : "--save-key", "KEY_FILE"],
  spec: parseSpec,
});

function targetActions(target: BackupTarget): Actions {
  const { meta, spec } = target;
  const { name } = meta!;
  const subject = pinned("backup-target", meta!);
  return [
    targetKind.edit(target),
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
    targetKind.remove(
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
  const { rows, error } = useResources("backupTarget", { project: listedProject() });
  const admin = isClusterAdmin();
  return (
    <List<BackupTarget>
      label="targets"
      rows={rows}
      error={error}
      actions={[targetKind.create("Add target")]}
      menu={targetActions}
      columns={[
        col.text("Name", (t) => t.meta?.name),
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
