import { useEffect } from "preact/hooks";
import { isClusterAdmin } from "@/api/session";
import { live, names } from "@/api/store";
import { type BackupJob, type BackupSubject } from "@/gen/argon/v1/backup_pb";
import { type Field } from "@/lib/action";
import { useResources } from "@/lib/kind";
import { currentProject, href, navigate } from "@/lib/router";
import { col } from "@/ui/columns";
import { Failure } from "@/ui/display";

/** Returns the project whose backups and targets are listed. Only a cluster admin can list all projects at once. */
export const listedProject = () => currentProject.value || (isClusterAdmin() ? undefined : names(live.project.all)[0]);

export const subjectName = (s?: BackupSubject) => (s?.name ? `${s.kind}/${s.name}` : (s?.kind ?? ""));

/** Returns the project in which to request a backup. The subject's project may not exist in this cluster. */
export const requestProject = (s?: BackupSubject) => live.project.find(s?.project ?? "")?.name ?? "default";

export const projectColumn = <Row extends { subject?: BackupSubject }>() =>
  col.text<Row>("Project", ({ subject }) => subject?.name && (subject.project || "default"), 100);

export const backupPath = (target: string, id: string, subject?: BackupSubject) =>
  `/backups/${requestProject(subject)}/${target}/${id}`;
export const jobPath = (job?: BackupJob) => `/backups/jobs/${job?.meta?.name}`;
export const openJob = ({ job }: { job?: BackupJob }) => navigate(href(jobPath(job)));

export const bandwidthField = (placeholder: string): Field => ({
  label: "Bandwidth limit",
  flag: "bandwidth",
  placeholder,
  hint: "Per second, such as 50MiB.",
});

function TargetSelect({ project, value, set }: { project?: string; value: string; set(value: string): void }) {
  const { rows, error } = useResources("backupTarget", project);
  const targets = rows?.map((t) => t.meta!.name) ?? [];
  useEffect(() => {
    if (targets.length === 1) set(targets[0]);
  }, [targets.join()]);
  return (
    <>
      <select aria-label="Target" required value={value} onInput={(e) => set(e.currentTarget.value)}>
        <option value="">{!rows ? "Loading…" : targets.length ? "Select a target" : "No target is available"}</option>
        {targets.map((name) => (
          <option value={name}>{name}</option>
        ))}
      </select>
      <Failure error={error} />
    </>
  );
}

/** Returns a field that loads the targets when the form opens, because the watch stream does not carry them. */
export const targetField = (project?: string): Field => ({
  label: "Target",
  flag: "target",
  render: (value, set) => <TargetSelect project={project} value={value} set={set} />,
});
