import { rpc } from "@/api/rpc";
import { serverName } from "@/api/store";
import { type BackupJob, type BackupJobEntry, BackupJobState, BackupJobType } from "@/gen/argon/v1/backup_pb";
import { action, type Actions, on } from "@/lib/action";
import { bytes, compare, enumName, relative } from "@/lib/format";
import { useQuery } from "@/lib/hooks";
import { currentProject } from "@/lib/router";
import { backupPath, jobPath, projectColumn, requestProject, subjectName } from "@/pages/backups/common";
import { col } from "@/ui/columns";
import { Facts, Failure, Link, Notices, ProgressBar, serverLink, Time } from "@/ui/display";
import { Card, Page } from "@/ui/layout";
import { List, Table } from "@/ui/table";

const isActive = (job: BackupJob) => [BackupJobState.QUEUED, BackupJobState.RUNNING].includes(job.state);
const jobState = (job: BackupJob) =>
  isActive(job) && job.cancelRequested ? "canceling" : enumName(BackupJobState, job.state);
const jobTitle = (job: BackupJob) =>
  `${enumName(BackupJobType, job.type)} ${subjectName(job.subject) || job.policy || job.target}`;

function JobProgress({ job }: { job: BackupJob }) {
  const seconds = Number(job.remaining?.seconds ?? 0);
  const estimate = seconds ? `, done ${seconds < 60 ? `in ${seconds} s` : relative(-seconds)}` : "";
  return (
    <ProgressBar
      label={(job.progress?.phase || jobState(job)) + estimate}
      done={job.progress?.doneBytes}
      total={job.progress?.totalBytes}
    />
  );
}

const jobActions = (job: BackupJob): Actions => [
  isActive(job) &&
    action(rpc.backup.cancelBackupJob, {
      ...on({ name: job.meta!.name, project: requestProject(job.subject) }, "Cancel job", "backup job cancel"),
      title: `Cancel job: ${jobTitle(job)}`,
      danger: "The job stops. Workloads and volumes that it has already restored are kept.",
    }),
];

export function Jobs() {
  const { data, error } = useQuery(rpc.backup.listBackupJobs, {}, { refreshMs: 2000 });
  const visible = ({ subject }: BackupJob) =>
    !currentProject.value || !subject?.name || requestProject(subject) === currentProject.value;
  return (
    <List<BackupJob>
      label="jobs"
      rows={data?.jobs.filter(visible).reverse()}
      rowKey={jobPath}
      error={error}
      columns={[
        { title: "Job", value: jobTitle, cell: (j) => <Link to={jobPath(j)}>{jobTitle(j)}</Link> },
        col.state(jobState),
        {
          title: "Progress or result",
          value: (j) => j.problem || j.result,
          cell: (j) => (isActive(j) ? j.problem || <JobProgress job={j} /> : j.result),
        },
        projectColumn(),
        col.text("Target", (j) => j.target, 120),
        col.time("Created", (j) => j.meta?.created),
      ]}
    />
  );
}

/** Lists the backups on which a job works, with the age of their data. */
export function Entries({ job }: { job: BackupJob }) {
  const oldest = job.entries.flatMap((e) => e.time ?? []).sort((a, b) => compare(a.seconds, b.seconds))[0];
  return (
    <>
      {oldest && (
        <p>
          The oldest data is from <Time at={oldest} exact /> (<Time at={oldest} />
          ).
        </p>
      )}
      <Table<BackupJobEntry>
        label="backups"
        rows={job.entries}
        rowKey={(e) => `${e.subject?.project}/${subjectName(e.subject)}/${e.backupId}`}
        columns={[
          col.text("Subject", (e) => subjectName(e.subject)),
          projectColumn(),
          col.time("Backed up", (e) => e.time),
          col.text("Outcome", (e) => e.error || (e.restored ? "restored" : "")),
        ]}
      />
    </>
  );
}

export function JobPage({ name }: { name: string }) {
  const { data, error } = useQuery(rpc.backup.getBackupJob, { name }, { refreshMs: 1000 });
  const job = data?.job;
  if (!job) return <Failure error={error} />;
  const madeBackup = job.type === BackupJobType.BACKUP && job.state === BackupJobState.SUCCEEDED;
  return (
    <Page
      title={jobTitle(job)}
      parent={["Backup jobs", "/backups/jobs"]}
      state={jobState(job)}
      actions={jobActions(job)}
    >
      <Failure error={error} />
      <Notices items={[job.problem, ...job.warnings]} />
      <Card title="Summary">
        {isActive(job) ? <JobProgress job={job} /> : <p>{job.result}</p>}
        <Facts
          of={{
            ID: name,
            Target: job.target,
            Policy: job.policy,
            Server: serverLink(serverName(job.serverId)),
            "Started by": job.startedBy,
            Started: <Time at={job.started} exact />,
            Ended: <Time at={job.ended} exact />,
            ...(madeBackup && { Read: bytes(job.readBytes), Uploaded: bytes(job.uploadedBytes) }),
          }}
        />
        {madeBackup && <Link to={backupPath(job.target, name, job.subject)}>Show backup</Link>}
      </Card>
      {job.entries.length > 0 && (
        <Card title="Backups">
          <Entries job={job} />
        </Card>
      )}
    </Page>
  );
}
