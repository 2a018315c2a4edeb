import { pinned, stream } from "@/api/client";
import { rpc } from "@/api/rpc";
import { openSocket } from "@/api/socket";
import { type Live, live, type Named, names, serverName } from "@/api/store";
import { sendFile } from "@/api/upload";
import {
  type Replica,
  ReplicaState,
  type ResyncProgress,
  type Snapshot,
  SnapshotConsistency,
  SnapshotState,
  VolumeHealth,
  VolumeStore,
} from "@/gen/argon/v1/volume_pb";
import { action, type Action, type Actions, nameField, on, replicasField, sizeField } from "@/lib/action";
import { download } from "@/lib/download";
import { bytes, enumName, sum } from "@/lib/format";
import { resourcePath } from "@/lib/kind";
import { createAction, resourceKind, updateAction } from "@/lib/resource";
import { backUp } from "@/pages/backups/actions";
import { ObjectEvents } from "@/pages/events";
import { storageFields } from "@/pages/machines/form";
import { Configuration, UsedBy, Yaml } from "@/pages/resource";
import { diskImages } from "@/pages/storage/images";
import { col } from "@/ui/columns";
import { Badge, Facts, Notices, orDash, ProgressBar, serverLink, Time, toneOf } from "@/ui/display";
import { Card, NotFound, Page, Tabs } from "@/ui/layout";
import { LinkedText, workloadOf } from "@/ui/links";
import { List, Table, type TableProps } from "@/ui/table";
import { toast } from "@/ui/toast";

export const volumeState = (v: Live<"volume">) => enumName(VolumeHealth, v.status.health);

export function freeVolumes(project: string): string[] {
  const used = new Set(live.machine.in(project).flatMap((m) => m.status.volumeNames));
  return names(live.volume.in(project).filter((v) => !used.has(v.name) && !v.status.attachment?.machineId));
}

const Resync = ({ of }: { of: ResyncProgress[] }) =>
  of.length > 0 && (
    <ProgressBar label="Resyncing" done={sum(of, (r) => r.doneBytes)} total={sum(of, (r) => r.totalBytes)} />
  );

export function VolumeActivity({ volume: { status } }: { volume: Live<"volume"> }) {
  return status.primary?.resyncs.length ? (
    <Resync of={status.primary.resyncs} />
  ) : (
    <>{orDash(status.activity[0] || status.advice)}</>
  );
}

const replicaName = (r: Replica) =>
  serverName(r.serverId) + (r.state === ReplicaState.IN_SYNC ? "" : ` ${enumName(ReplicaState, r.state)}`);

export const volumeColumns = (): TableProps<Live<"volume">>["columns"] => [
  col.name((v) => resourcePath("volume", v)),
  col.state(volumeState, "Health"),
  col.project(),
  col.size("Size", (v) => v.status.sizeBytes),
  {
    title: "Replicas",
    value: (v) => v.status.replicas.map(replicaName).join(", "),
    cell: (v) =>
      (v.status.engine === VolumeStore.CEPH && v.status.store) ||
      v.status.replicas.map((r) => <Badge state={replicaName(r)} tone={toneOf(enumName(ReplicaState, r.state))} />),
  },
  {
    title: "Activity",
    value: (v) => v.status.activity[0] || v.status.advice,
    cell: (v) => <VolumeActivity volume={v} />,
  },
];

export const volumes = resourceKind("volume", {
  command: "volume",
  list: "/storage",
  applies: (path) => path !== "allowDamage",
  fields: (volume) => ({
    sizeBytes: volume ? { hint: "A volume can only grow." } : sizeField,
    image: { flag: "image", options: diskImages, hint: "" },
    ...storageFields,
    "storage.store": { ...storageFields["storage.store"], flag: volume ? undefined : "store" },
    deletionProtection: {},
  }),
});

function repairActions(volume: Live<"volume">): Actions {
  const { name, status } = volume;
  const stale = status.replicas.filter((r) => r.state !== ReplicaState.IN_SYNC).map((r) => serverName(r.serverId));
  return [
    !!status.restore?.damaged &&
      updateAction("volume", {
        ...on(volume, "Finish restore with damage", "volume set"),
        danger: "The damaged chunks of the backup are replaced with zeros.",
        command: () => ["volume", "set", name, "--allow-damage"],
        request: () => ({ name, spec: { allowDamage: true } }),
      }),
    status.health === VolumeHealth.UNAVAILABLE &&
      stale.length > 0 &&
      action(rpc.volume.promoteReplica, {
        ...on(volume, "Promote a stale replica", "volume promote"),
        danger:
          "The writes that this replica has missed are permanently lost. Wait for the other servers if they can return.",
        fields: {
          server: { label: "Server", required: true, options: stale },
          accept: { label: "Accept the loss of data", type: "checkbox", flag: "accept-loss", required: true },
        },
        command: (v) => ["volume", "promote", name, v.server],
        request: (v) => ({ volume: name, server: v.server, acceptLoss: !!v.accept }),
        done: ({ lost }) => lost,
      }),
  ];
}

const exportVolume = ({ name, project }: Named): Action => ({
  ...on({ name, project }, "Export", "volume export"),
  method: rpc.volume.exportVolume,
  description: "The volume is saved as a qcow2 file.",
  command: () => ["volume", "export", name, `${name}.qcow2`],
  async run(_, { onProgress }) {
    async function* open(signal: AbortSignal) {
      for await (const { part } of stream(
        rpc.volume.exportVolume,
        { volume: name, format: "qcow2" },
        { project, signal },
      ))
        if (part.case === "data") yield { data: part.value };
    }
    await download(`${name}.qcow2`, open, onProgress);
  },
});

const importVolume: Action = {
  label: "Import volume",
  method: rpc.volume.importVolume,
  description: "Keep this tab open until the import has finished.",
  fields: { name: nameField, file: { label: "Disk image", type: "file", required: true }, replicas: replicasField },
  command: (v) => ["volume", "import", v.name || "NAME", v.file || "FILE"],
  async run({ name, project, replicas }, { file, onProgress }) {
    const socket = openSocket(rpc.volume.importVolume, project, ({ progress, warnings }) => {
      onProgress(`${progress?.phase} ${bytes(progress?.doneBytes)}`);
      warnings.forEach((warning) => toast(warning, "warn"));
    });
    socket.send({
      part: { case: "header", value: { name, sizeBytes: BigInt(file!.size), replicas: Number(replicas) } },
    });
    await sendFile(socket, file!);
    socket.end();
    await socket.done;
  },
};

function volumeMenu(volume: Live<"volume">): Actions {
  const { name, status, record } = volume;
  return [
    backUp("volume", volume),
    action(rpc.volume.cloneVolume, {
      ...on(volume, "Clone", "volume clone"),
      fields: { name: nameField, linked: { label: "Linked clone", type: "checkbox", flag: "linked" } },
      command: (v) => ["volume", "clone", name, v.name || "NEWNAME"],
      request: (v) => ({ name, clone: v.name, linked: !!v.linked }),
    }),
    volumes.rename(record),
    exportVolume(volume),
    action(rpc.volume.scrubVolume, { ...on(volume, "Scrub", "volume scrub"), immediate: true }),
    !!status.base &&
      action(rpc.volume.flattenVolume, {
        ...on(volume, "Flatten", "volume flatten"),
        description: `The volume copies the data that it still needs from ${status.base}.`,
      }),
    !status.trusted &&
      action(rpc.volume.trustVolume, {
        ...on(volume, "Trust", "volume trust"),
        danger: "Servers may then mount the volume for containers. A crafted file system can attack their kernels.",
      }),
    volumes.remove(record, `All data on this ${bytes(status.sizeBytes)} volume is lost.`),
  ];
}

const volumeActions = (volume: Live<"volume">): Actions => [
  ...repairActions(volume),
  action(rpc.snapshot.createSnapshot, {
    ...on(volume, "Take snapshot", "snapshot create"),
    fields: { name: nameField },
    command: (v) => ["snapshot", "create", volume.name, v.name || "NAME"],
    request: (v) => ({ volume: volume.name, name: v.name }),
  }),
  volumes.edit(volume.record),
];

export function Volumes() {
  return (
    <List
      label="volumes"
      rows={live.volume.visible}
      columns={volumeColumns()}
      menu={(v) => [...volumeActions(v), ...volumeMenu(v)]}
      actions={[importVolume, volumes.create()]}
    />
  );
}

type SnapshotRow = Snapshot & { volume: string; volumeId: string; project: string };

const snapshotPin = (owner: string, s: SnapshotRow) =>
  pinned(`snapshot/${owner}`, { name: s.name, id: `${s.volumeId}/${s.id}` }).pin;

function snapshotActions(s: SnapshotRow, rows: SnapshotRow[], machine?: string): Actions {
  const ofVolume = snapshotPin(`volume/${s.volume}`, s);
  // A machine's snapshot is identified by the first disk that has it.
  const first = rows.find((row) => row.name === s.name) ?? s;
  const pin = machine ? snapshotPin(`machine/${machine}`, first) : ofVolume;
  const target = machine ? { machine, name: s.name } : { volume: s.volume, name: s.name };
  const words = machine ? `--machine ${machine}` : s.volume;
  const subject = machine ? `all disks of ${machine}` : s.volume;
  return [
    createAction("volume", {
      label: "Clone",
      project: s.project,
      pin: ofVolume,
      fields: { name: nameField },
      command: (v) => ["volume", "create", v.name || "NAME", "--snapshot", `${s.volume}/${s.name}`],
      request: (v) => ({ name: v.name, spec: { snapshotVolume: s.volume, snapshot: s.name } }),
    }),
    action(rpc.snapshot.rollBack, {
      ...on(s, "Roll back", `snapshot rollback ${words}`),
      pin,
      description: "The machine or app that uses the volume must be stopped.",
      danger: `Everything written to ${subject} since this snapshot is lost.`,
      request: () => target,
    }),
    action(rpc.snapshot.removeSnapshot, {
      ...on(s, "Remove", `snapshot rm ${words}`),
      pin,
      danger: `This saved state of ${subject} is lost.`,
      request: (_, { acceptedLosses }) => ({ ...target, acceptedLosses }),
    }),
  ];
}

/** Names a checkpoint's snapshot after the checkpoint, because the snapshot's own name is generated. */
function snapshotTitle(s: SnapshotRow) {
  const checkpoint = live.checkpoint.get(s.group);
  return checkpoint ? `Checkpoint ${checkpoint.name}` : s.name;
}

/** Lists the snapshots of volumes. With a machine, rollback and removal apply to all of its disks. */
export function Snapshots({
  volumes,
  machine,
  actions,
}: {
  volumes: Live<"volume">[];
  machine?: string;
  actions?: Actions;
}) {
  const rows = volumes.flatMap((v) =>
    v.status.snapshots.map((s) => ({ ...s, volume: v.name, volumeId: v.id, project: v.project })),
  );
  return (
    <List<SnapshotRow>
      label="snapshots"
      rows={rows}
      rowKey={(s) => `${s.project}/${s.volume}/${s.id}`}
      actions={actions}
      menu={(s) => snapshotActions(s, rows, machine)}
      columns={[
        col.text("Name", snapshotTitle),
        col.state((s) => (s.removing ? "removing" : enumName(SnapshotState, s.state))),
        col.project(),
        col.text("Volume", (s) => s.volume),
        col.size("Size", (s) => s.sizeBytes),
        col.text("Consistency", (s) => enumName(SnapshotConsistency, s.consistency)),
        col.time("Taken", (s) => s.created),
      ]}
    />
  );
}

/** Lists the ranges that cannot be read, and those that a restore has filled with zeros. */
function Damage({ volume: { status } }: { volume: Live<"volume"> }) {
  const snapshotName = (id: number) => `Snapshot ${status.snapshots.find((s) => s.id === id)?.name ?? id}`;
  const rows = [
    ...status.damagedRanges.map(({ start, end, snapshotId }) => ({
      start,
      end,
      state: "damaged",
      in: snapshotId ? snapshotName(snapshotId) : "Current content",
    })),
    ...status.lostRanges.map(({ start, end }) => ({ start, end, state: "zeroed", in: "Current content" })),
  ];
  return (
    rows.length > 0 && (
      <Card title="Damaged ranges">
        <p class="muted">
          A damaged range fails to read until it is overwritten. Restore a backup, or roll back to a snapshot.
        </p>
        <Table<(typeof rows)[number]>
          label="damaged ranges"
          rows={rows}
          rowKey={(r) => `${r.in}/${r.state}/${r.start}`}
          columns={[
            col.text("Offset in bytes", (r) => String(r.start)),
            col.size("Length", (r) => r.end - r.start),
            col.state((r) => r.state),
            col.text("In", (r) => r.in),
          ]}
        />
      </Card>
    )
  );
}

function isEncrypted({ serverId, disk }: Replica): string {
  const view = live.server.get(serverId)?.view.disks.find((d) => (d.disk?.name ?? "") === disk);
  return !view ? "" : view.disk?.keyId || view.disk?.encrypted ? "yes" : "no";
}

export function VolumePage({ project, name }: { project: string; name: string }) {
  const volume = live.volume.find(name, project);
  if (!volume) return <NotFound what={`Volume ${name}`} />;
  const { status } = volume;
  const replicas = (
    <Table<Replica>
      label="replicas"
      rows={status.replicas}
      columns={[
        col.server((r) => serverName(r.serverId)),
        col.state((r) => enumName(ReplicaState, r.state)),
        col.text("Disk", (r) => r.disk || "main"),
        col.text("Encrypted", isEncrypted, 100),
        col.time("Since", (r) => r.since),
        col.text("Reason", (r) => r.reason),
        {
          title: "Resync",
          value: (r) => r.copiedTo,
          cell: (r) => <Resync of={status.primary?.resyncs.filter((p) => p.replicaId === r.id) ?? []} />,
        },
      ]}
    />
  );
  const workload =
    workloadOf(status.attachment?.machineId ?? "") ??
    (status.machine && { kind: "machine", name: status.machine, project });
  const users = [...(workload ? [workload] : []), ...status.clones.map((name) => ({ kind: "volume", name, project }))];
  const summary = (
    <>
      <Card title="Status">
        <Facts
          of={{
            Size: bytes(status.sizeBytes),
            Project: project,
            Store: status.store,
            Primary: serverLink(serverName(status.attachment?.serverId)),
            Base: status.base && <LinkedText text={status.base} project={project} />,
            "Last scrub": <Time at={status.scrub?.finishedAt} />,
          }}
        />
      </Card>
      <Damage volume={volume} />
      {replicas}
      <Configuration field="volume" record={volume.record} omit={["sizeBytes"]} />
      <UsedBy field="volume" record={volume.record} also={users} />
    </>
  );
  return (
    <Page
      title={name}
      parent={["Storage", "/storage"]}
      state={volumeState(volume)}
      actions={volumeActions(volume)}
      menu={volumeMenu(volume)}
    >
      <Notices items={[status.advice]} />
      <Notices tone="idle" items={status.activity} />
      <Tabs
        base={resourcePath("volume", volume)}
        tabs={{
          Summary: summary,
          Snapshots: <Snapshots volumes={[volume]} />,
          YAML: <Yaml field="volume" record={volume.record} />,
          Events: <ObjectEvents kind="volume" name={name} project={project} />,
        }}
      />
    </Page>
  );
}
