import { pinned } from "@/api/client";
import { rpc } from "@/api/rpc";
import { live, names } from "@/api/store";
import {
  type BackupCoverage,
  type BackupPolicy,
  type BackupPolicySpec,
  type BackupSubject,
} from "@/gen/argon/v1/backup_pb";
import { action, type Actions, type Field, on, type Values } from "@/lib/action";
import { pairs } from "@/lib/format";
import { useQuery } from "@/lib/hooks";
import { lines, parseLabels, parseSize } from "@/lib/parse";
import { resourceKind } from "@/lib/resource";
import { href, navigate } from "@/lib/router";
import { backUp } from "@/pages/backups/actions";
import { bandwidthField, projectColumn, subjectName, targetField } from "@/pages/backups/common";
import { col } from "@/ui/columns";
import { Card } from "@/ui/layout";
import { List, Table } from "@/ui/table";

const periods = ["last", "hourly", "daily", "weekly", "monthly", "yearly"] as const;

/** The names of the fields are the paths of the update mask. */
function policyFields(spec?: BackupPolicySpec): Record<string, Field> {
  const keep = periods.map((period, i): [string, Field] => [
    `keep.${period}`,
    {
      label: `Keep ${period}`,
      type: "number",
      min: 0,
      flag: `keep-${period}`,
      value: spec && (spec.keep?.[period] ?? 0),
      section: i ? undefined : "Retention (without a rule, all backups are kept)",
    },
  ]);
  return {
    target: { ...targetField(), value: spec?.target },
    schedule: {
      label: "Schedule",
      flag: "schedule",
      required: true,
      value: spec?.schedule ?? "0 2 * * *",
      hint: "A cron expression.",
    },
    time_zone: { label: "Time zone", flag: "time-zone", value: spec?.timeZone, placeholder: "UTC" },
    selector: {
      label: "Label selector",
      type: "list",
      flag: "select",
      value: pairs(spec?.selector ?? {}),
      hint: "One KEY=VALUE on each line. Empty selects everything.",
    },
    bytes_per_second: bandwidthField("Target's limit", spec?.bytesPerSecond),
    projects: {
      label: "Only in projects",
      type: "list",
      flag: "in-project",
      value: spec?.projects,
      options: [...new Set([...names(live.project.all), ...(spec?.projects ?? [])])],
    },
    memory: { label: "Include the memory of running machines", type: "checkbox", flag: "memory", value: spec?.memory },
    paused: { label: "Paused", type: "checkbox", flag: "paused", value: spec?.paused },
    ...Object.fromEntries(keep),
  };
}

const parseSpec = (v: Values) => ({
  target: v.target,
  schedule: v.schedule,
  timeZone: v.time_zone,
  selector: parseLabels(v.selector),
  projects: lines(v.projects),
  bytesPerSecond: parseSize(v.bytes_per_second),
  memory: !!v.memory,
  paused: !!v.paused,
  keep: Object.fromEntries(periods.map((period) => [period, Number(v[`keep.${period}`])])),
});

const Coverage = ({ rows }: { rows?: BackupCoverage[] }) => (
  <Table<BackupCoverage>
    label="subjects"
    rows={rows}
    rowKey={(c) => `${c.subject?.project}/${subjectName(c.subject)}`}
    columns={[
      col.text("Subject", (c) => subjectName(c.subject)),
      projectColumn(),
      col.time("Last backup", (c) => c.lastSuccess),
      col.text("Problem", (c) => c.problem),
    ]}
  />
);

const policies = resourceKind("backupPolicy", { command: "backup policy", fields: policyFields, spec: parseSpec });

function policyActions(policy: BackupPolicy): Actions {
  const subject = pinned("backup-policy", policy.meta!);
  return [
    policies.show(policy, "Show coverage", (p) => <Coverage rows={p.status?.subjects} />),
    action(rpc.backup.runBackupPolicy, {
      ...on(subject, "Run now", "backup policy run"),
      done: () => navigate(href("/backups/jobs")),
    }),
    policies.edit(policy),
    policies.remove(policy, "The scheduled backups stop. Existing backups are kept."),
  ];
}

export function Policies() {
  const { rows, error } = policies.useList(10_000);
  const uncovered = useQuery(rpc.backup.listUncoveredSubjects, {}, { refreshMs: 10_000 });
  const retention = (spec?: BackupPolicySpec) =>
    periods.flatMap((p) => (spec?.keep?.[p] ? `${spec.keep[p]} ${p}` : [])).join(", ") || "all";
  return (
    <>
      <List<BackupPolicy>
        label="policies"
        rows={rows}
        error={error ?? uncovered.error}
        actions={[policies.create("Create policy")]}
        menu={policyActions}
        columns={[
          col.text("Name", (p) => p.meta?.name),
          col.state((p) =>
            p.spec?.paused ? "paused" : p.status?.subjects.some((s) => s.problem) ? "failed" : "active",
          ),
          col.text("Target", (p) => p.spec?.target, 110),
          col.text("Schedule", (p) => p.spec?.schedule, 110),
          col.tags("Selector", (p) => pairs(p.spec?.selector ?? {})),
          col.text("Keep", (p) => retention(p.spec)),
          col.text(
            "Backed up",
            (p) => `${p.status?.subjects.filter((s) => s.lastSuccess).length} of ${p.status?.subjects.length}`,
            105,
          ),
          col.time("Next run", (p) => p.status?.nextRun),
        ]}
      />
      <Card title="Not covered by a policy">
        <Table<BackupSubject>
          label="uncovered workloads"
          rows={uncovered.data?.subjects}
          rowKey={(s) => `${s.project}/${subjectName(s)}`}
          empty="Every workload and volume is covered."
          menu={(s) => [backUp(s.kind, s)]}
          columns={[col.text("Subject", subjectName), col.text("Project", (s) => s.project || "default")]}
        />
      </Card>
    </>
  );
}
