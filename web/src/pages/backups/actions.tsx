import { timestampFromDate } from "@bufbuild/protobuf/wkt";
import { rpc } from "@/api/rpc";
import { isClusterAdmin } from "@/api/session";
import { live, names } from "@/api/store";
import { type Backup } from "@/gen/argon/v1/backup_pb";
import { action, type Actions, type Field, networkField, replicasField, storeField, type Values } from "@/lib/action";
import { parseDuration, parseSize, parseTime } from "@/lib/parse";
import { leave } from "@/lib/router";
import { backupPath, bandwidthField, openJob, requestProject, subjectName, targetField } from "@/pages/backups/common";
import { Entries } from "@/pages/backups/jobs";
import { Notices } from "@/ui/display";

export function backUp(kind: string, subject: { name: string; project: string }, { running = false } = {}) {
  const name = `${kind}/${subject.name}`;
  const project = subject.project || "default";
  return action(rpc.backup.createBackup, {
    label: "Back up",
    title: `Back up ${name}`,
    project,
    fields: {
      target: targetField(project),
      comment: { label: "Comment", flag: "comment" },
      bandwidth: { ...bandwidthField("Target's limit"), when: isClusterAdmin },
      memory: { label: "Include memory", type: "checkbox", flag: "memory", when: () => running },
      full: { label: "Read all data again", type: "checkbox", flag: "full" },
    },
    command: () => ["backup", "create", name],
    request: (v) => ({
      name,
      target: v.target,
      comment: v.comment,
      full: !!v.full,
      memory: !!v.memory,
      bytesPerSecond: parseSize(v.bandwidth),
    }),
    done: openJob,
  });
}

/** Returns the restore options that apply to a kind of subject. */
function optionFields(kind?: string, drill = false): Record<string, Field> {
  const checkbox = (label: string, flag: string, shown: boolean, hint?: string): Field => ({
    label,
    flag,
    hint,
    type: "checkbox",
    when: () => shown,
  });
  const workload = kind !== "volume" && !drill;
  return {
    store: { ...storeField, placeholder: "As before" },
    replicas: { ...replicasField, placeholder: "As before" },
    network: { ...networkField, placeholder: "As before", when: (v) => workload && v.project },
    replace: checkbox(
      "Replace the original",
      "replace",
      !drill,
      "The original must be stopped or unused. Its volumes are kept under new names.",
    ),
    live: checkbox(
      "Live restore",
      "live",
      kind === "machine",
      "Machines start at once and fetch their blocks on demand.",
    ),
    discardMemory: checkbox("Discard saved memory", "discard-memory", kind === "machine"),
    keepAddresses: checkbox("Keep the MAC and IP addresses", "keep-addresses", workload),
    stopped: checkbox("Do not start", "stopped", workload),
    allowDamage: checkbox("Restore damaged chunks as zeros", "allow-damage", true),
  };
}

const parseOptions = (v: Values) => ({
  store: v.store,
  replicas: Number(v.replicas ?? 0),
  network: v.network,
  replace: !!v.replace,
  live: !!v.live,
  discardMemory: !!v.discardMemory,
  keepAddresses: !!v.keepAddresses,
  stopped: !!v.stopped,
  allowDamage: !!v.allowDamage,
});

function restoreFields({ subject }: Backup): Record<string, Field> {
  if (subject?.kind === "cluster") return {};
  const options = isClusterAdmin() ? names(live.project.all) : [requestProject(subject)];
  return {
    project: {
      label: "Project",
      required: true,
      options,
      value: subject?.project || "default",
      placeholder: "Select a project",
    },
    name: { label: "New name", flag: "as", placeholder: subject?.name },
    ...optionFields(subject?.kind),
  };
}

export function backupActions(backup: Backup, target: string): Actions {
  const { id: name, subject } = backup;
  const defaults = (label: string, verb: string) => ({
    label,
    title: `${label} backup of ${subjectName(subject)}`,
    project: requestProject(subject),
    command: () => ["backup", verb, name, "--target", target],
    request: () => ({ name, target }),
  });
  return [
    action(rpc.backup.restoreBackup, {
      ...defaults("Restore", "restore"),
      description: subject?.kind === "cluster" && "Missing objects are created, and existing objects are kept.",
      fields: restoreFields(backup),
      request: (v) => ({ name, target, newName: v.name, options: parseOptions(v) }),
      done: openJob,
    }),
    action(rpc.backup.verifyBackups, {
      ...defaults("Verify", "verify"),
      description: "Every chunk of the backup is downloaded and checked.",
      done: openJob,
    }),
    (!backup.policy || isClusterAdmin()) &&
      action(rpc.backup.removeBackup, {
        ...defaults("Remove", "rm"),
        danger: "The backup can no longer be restored. The next prune frees its space.",
        done: () => leave(backupPath(target, name, subject), "/backups"),
      }),
  ];
}

export function recover({ drill }: { drill: boolean }) {
  return action(rpc.backup.recoverBackups, {
    label: drill ? "Run drill" : "Recover",
    description: drill
      ? "Restores a policy's workloads onto isolated networks, checks that they start, and removes them."
      : "Restores the cluster's configuration and the latest backup of everything that a policy covered.",
    fields: {
      target: targetField(),
      policy: { label: "Policy", hint: "Required if the target has the backups of several policies." },
      cluster: {
        label: "Source cluster",
        flag: "from-cluster",
        hint: "Required if several clusters have run the policy.",
      },
      before: { label: "Ignore backups after", flag: "before", placeholder: "YYYY-MM-DD HH:MM" },
      timeout: { label: "Start timeout", flag: "start-timeout", placeholder: "5m", when: () => drill },
      ...optionFields("machine", drill),
      dryRun: { label: "Only preview the backups and their age", type: "checkbox", flag: "dry-run", value: !drill },
    },
    command: (v) => ["backup", drill ? "drill" : "recover", v.policy].filter(Boolean),
    request: (v) => ({
      drill,
      target: v.target,
      policy: v.policy,
      cluster: v.cluster,
      before: v.before ? timestampFromDate(parseTime(v.before)) : undefined,
      startTimeout: parseDuration(v.timeout),
      options: parseOptions(v),
      dryRun: !!v.dryRun,
    }),
    done: ({ job }, v) =>
      v.dryRun && job ? (
        <>
          <Notices items={job.warnings} />
          <Entries job={job} />
        </>
      ) : (
        openJob({ job })
      ),
  });
}
