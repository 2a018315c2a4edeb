import { rpc } from "@/api/rpc";
import { can, isClusterAdmin } from "@/api/session";
import { live } from "@/api/store";
import { type Backup, type BackupItem, BackupItemType } from "@/gen/argon/v1/backup_pb";
import { SnapshotConsistency } from "@/gen/argon/v1/volume_pb";
import { bytes, enumName, sum } from "@/lib/format";
import { useQuery } from "@/lib/hooks";
import { currentPath, currentProject } from "@/lib/router";
import { backupActions, recover } from "@/pages/backups/actions";
import { backupPath, listedProject, projectColumn, subjectName } from "@/pages/backups/common";
import { type BackupRef, Files } from "@/pages/backups/files";
import { JobPage, Jobs } from "@/pages/backups/jobs";
import { Policies } from "@/pages/backups/policies";
import { Targets } from "@/pages/backups/targets";
import { col } from "@/ui/columns";
import { Facts, Failure, Link, Notices, Time } from "@/ui/display";
import { Form } from "@/ui/form";
import { Card, Empty, Page, Tabs } from "@/ui/layout";
import { List, Table } from "@/ui/table";

function backupState({ consistency }: Backup, damaged: boolean): string {
  if (damaged) return "damaged";
  if (consistency === SnapshotConsistency.CRASH) return "crash-consistent";
  return consistency === SnapshotConsistency.QUIESCED ? "quiesced" : "complete";
}

type Row = Backup & { target: string; damaged: boolean };

function Backups() {
  const project = listedProject();
  const { data, error } = useQuery(rpc.backup.listBackups, {}, { project, refreshMs: 30_000 });
  const path = (b: Row) => backupPath(b.target, b.id, b.subject);
  const partial = project && !currentProject.value && live.project.all.length > 1;
  return (
    <>
      <Notices
        items={[
          partial && `Only project ${project} is listed. Select another project to see its backups.`,
          ...(data?.warnings ?? []),
        ]}
      />
      <List<Row>
        label="backups"
        rows={data?.backups.map(({ backup, target, damaged }) => ({ ...backup!, target, damaged })).reverse()}
        rowKey={path}
        error={error}
        menu={(b) => backupActions(b, b.target)}
        columns={[
          {
            title: "Subject",
            value: (b) => subjectName(b.subject),
            cell: (b) => <Link to={path(b)}>{subjectName(b.subject)}</Link>,
          },
          col.time("Time", (b) => b.time, true),
          { ...col.state<Row>((b) => backupState(b, b.damaged)), width: 150 },
          projectColumn(),
          col.size("Data", (b) => sum(b.items, (item) => item.blob?.dataBytes)),
          col.text("Target", (b) => b.target, 100),
          col.text("Policy", (b) => b.policy, 100),
          !!data?.backups.some((b) => b.foreign) && col.text("Cluster", (b) => b.clusterName, 100),
          col.text("Comment", (b) => b.comment),
        ]}
      />
    </>
  );
}

function Summary({ backup, target }: { backup: Backup; target: string }) {
  return (
    <>
      <Card title="Summary">
        <Facts
          of={{
            ID: backup.id,
            Time: <Time at={backup.time} exact />,
            Target: target,
            Policy: backup.policy,
            Cluster: backup.clusterName,
            Project: backup.subject?.name && (backup.subject.project || "default"),
            Consistency: backup.consistencyDetail,
            Read: bytes(backup.readBytes),
            Uploaded: bytes(backup.uploadedBytes),
            "Locked until": <Time at={backup.lockedUntil} exact />,
            Comment: backup.comment,
          }}
        />
      </Card>
      <Card title="Contents">
        <Table<BackupItem>
          label="volumes or images"
          rows={backup.items}
          rowKey={(i) => `${i.type}/${i.name}`}
          columns={[
            col.text("Name", (i) => i.name),
            col.text("Type", (i) => enumName(BackupItemType, i.type)),
            col.size("Size", (i) => i.blob?.sizeBytes),
            col.size("Data", (i) => i.blob?.dataBytes),
          ]}
        />
      </Card>
    </>
  );
}

function BackupPage({ project, target, name }: BackupRef) {
  const { data, error } = useQuery(rpc.backup.getBackup, { name, target }, { project });
  if (!data?.backup?.backup) return error ? <Failure error={error} /> : <Empty>Loading…</Empty>;
  const { backup, damaged, foreign } = data.backup;
  return (
    <Page
      title={subjectName(backup.subject)}
      parent={["Backups", "/backups"]}
      state={backupState(backup, damaged)}
      actions={backupActions(backup, target)}
    >
      <Failure error={error} />
      <Notices items={[foreign && `Another cluster (${backup.clusterId}) made this backup.`]} />
      <Tabs
        base={`/backups/${project}/${target}/${name}`}
        tabs={{
          Summary: <Summary backup={backup} target={target} />,
          Files: backup.items.length > 0 && can(rpc.backup.listBackupFiles, project) && (
            <Files backup={{ project, target, name }} />
          ),
        }}
      />
    </Page>
  );
}

/** Shows /backups/TAB, /backups/jobs/ID or /backups/PROJECT/TARGET/ID. */
export function BackupsPage() {
  const [scope, name, id] = currentPath.value.split("/").slice(2);
  if (id) return <BackupPage key={`${name}/${id}`} project={scope} target={name} name={id} />;
  if (scope === "jobs" && name) return <JobPage key={name} name={name} />;
  return (
    <Page title="Backups">
      <Tabs
        key={currentProject.value}
        base="/backups"
        tabs={{
          Backups: <Backups />,
          Jobs: <Jobs />,
          Policies: can(rpc.backup.listUncoveredSubjects) && <Policies />,
          Targets: <Targets />,
          Recovery: isClusterAdmin() && (
            <Card title="Disaster recovery">
              <Form action={recover({ drill: false })} />
            </Card>
          ),
          Drill: isClusterAdmin() && (
            <Card title="Recovery drill">
              <Form action={recover({ drill: true })} />
            </Card>
          ),
        }}
      />
    </Page>
  );
}
