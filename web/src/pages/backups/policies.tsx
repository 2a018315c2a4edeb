import { rpc } from "@/api/rpc";
import {
  type BackupCoverage,
  type BackupPolicy,
  type BackupPolicySpec,
  type BackupSubject,
} from "@/gen/argon/v1/backup_pb";
import { action, on } from "@/lib/action";
import { pairs } from "@/lib/format";
import { useQuery } from "@/lib/hooks";
import { resourceKind } from "@/lib/resource";
import { href, navigate } from "@/lib/router";
import { backUp } from "@/pages/backups/actions";
import { bandwidthField, projectColumn, subjectName } from "@/pages/backups/common";
import { type Kind, ResourceList } from "@/pages/resource";
import { col } from "@/ui/columns";
import { Failure } from "@/ui/display";
import { Card } from "@/ui/layout";
import { Table } from "@/ui/table";

const periods = ["last", "hourly", "daily", "weekly", "monthly", "yearly"] as const;

const retentionFields = periods.map((period, i) => [
  `keep.${period}`,
  {
    label: `Keep ${period}`,
    flag: `keep-${period}`,
    hint: "",
    danger: "The next prune removes the backups that no rule keeps.",
    section: i ? undefined : "Retention (without a rule, all backups are kept)",
  },
]);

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

export const backupPolicies: Kind<"backupPolicy"> = {
  ...resourceKind("backupPolicy", {
    command: "backup policy",
    list: "/backups/policies",
    fields: (policy?: BackupPolicy) => ({
      target: { flag: "target", choose: true, required: true, placeholder: undefined },
      schedule: { flag: "schedule", required: true, ...(!policy && { value: "0 2 * * *" }) },
      timeZone: { flag: "time-zone", placeholder: "UTC" },
      selector: { label: "Label selector", flag: "select" },
      bytesPerSecond: bandwidthField("Target's limit"),
      projects: { label: "Only in projects", flag: "in-project", choose: true },
      memory: { label: "Include the memory of running machines", flag: "memory", hint: "" },
      paused: { flag: "paused" },
      ...Object.fromEntries(retentionFields),
    }),
  }),
  actions: (policy) => [
    action(rpc.backup.runBackupPolicy, {
      ...on(backupPolicies.subject(policy.meta!), "Run now", "backup policy run"),
      done: () => navigate(href("/backups/jobs")),
    }),
    backupPolicies.edit(policy),
    backupPolicies.remove(policy, "The scheduled backups stop. Existing backups are kept."),
  ],
  tabs: (policy) => ({ Coverage: <Coverage rows={policy.status?.subjects} /> }),
};

export function Policies() {
  const uncovered = useQuery(rpc.backup.listUncoveredSubjects, {}, { refreshMs: 10_000 });
  const retention = (spec?: BackupPolicySpec) =>
    periods.flatMap((p) => (spec?.keep?.[p] ? `${spec.keep[p]} ${p}` : [])).join(", ") || "all";
  return (
    <>
      <ResourceList<"backupPolicy">
        kind={backupPolicies}
        actions={[backupPolicies.create({ label: "Create policy" })]}
        columns={[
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
        <Failure error={uncovered.error} />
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
