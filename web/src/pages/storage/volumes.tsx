import { pinned } from "@/api/client";
import { rpc } from "@/api/rpc";
import { type Live, live, names, serverName } from "@/api/store";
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
import {
  action,
  type Actions,
  creation,
  encryptField,
  nameField,
  on,
  protectionField,
  removal,
  replicasField,
  sizeField,
  storeField,
} from "@/lib/action";
import { bytes, enumName, exactSize, sum } from "@/lib/format";
import { parseSize } from "@/lib/parse";
import { createAction, deleteAction, updateAction } from "@/lib/resource";
import { leave, pathOf } from "@/lib/router";
import { backUp } from "@/pages/backups/actions";
import { ObjectEvents } from "@/pages/events";
import { diskImages } from "@/pages/storage/images";
import { col } from "@/ui/columns";
import { Badge, Facts, Notices, orDash, ProgressBar, serverLink, Time, toneOf } from "@/ui/display";
import { Card, NotFound, Page, Tabs } from "@/ui/layout";
import { List, Table, type TableProps } from "@/ui/table";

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
  col.name((v) => pathOf("volumes", v)),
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

export const resizeVolume = (volume: Live<"volume">) =>
  updateAction("volume", {
    ...on(volume, "Resize", "volume resize"),
    fields: { size: { label: "Size", required: true, value: exactSize(volume.status.sizeBytes) } },
    command: (v) => ["volume", "resize", volume.name, v.size],
    request: (v) => ({ name: volume.name, spec: { sizeBytes: parseSize(v.size) }, paths: ["size_bytes"] }),
  });

function volumeActions(volume: Live<"volume">): Actions {
  const { name, status } = volume;
  return [
    action(rpc.snapshot.createSnapshot, {
      label: "Take snapshot",
      pin: volume.pin,
      project: volume.project,
      fields: { name: nameField },
      command: (v) => ["snapshot", "create", name, v.name || "NAME"],
      request: (v) => ({ volume: name, name: v.name }),
    }),
    backUp("volume", volume),
    resizeVolume(volume),
    updateAction("volume", {
      ...on(volume, "Edit", "volume set"),
      edit: true,
      fields: {
        replicas: { ...replicasField, placeholder: "Unchanged" },
        protect: { ...protectionField, value: volume.meta.deletionProtection },
      },
      request: (v) => ({
        name,
        spec: { replicas: Number(v.replicas) },
        paths: v.replicas ? ["replicas"] : [],
        deletionProtection: !!v.protect,
      }),
    }),
    action(rpc.volume.cloneVolume, {
      ...on(volume, "Clone", "volume clone"),
      fields: { name: nameField, linked: { label: "Linked clone", type: "checkbox", flag: "linked" } },
      command: (v) => ["volume", "clone", name, v.name || "NEWNAME"],
      request: (v) => ({ name, clone: v.name, linked: !!v.linked }),
    }),
    updateAction("volume", {
      ...on(volume, "Rename", "volume rename"),
      fields: { name: nameField },
      command: (v) => ["volume", "rename", name, v.name || "NEWNAME"],
      request: (v) => ({ name, newName: v.name }),
      done: () => leave(pathOf("volumes", volume), "/storage"),
    }),
    !!status.restore?.damaged &&
      updateAction("volume", {
        ...on(volume, "Finish restore with damage", "volume set"),
        danger: "The damaged chunks of the backup are replaced with zeros.",
        command: () => ["volume", "set", name, "--allow-damage"],
        request: () => ({ name, spec: { allowDamage: true } }),
      }),
    action(rpc.volume.scrubVolume, { ...on(volume, "Scrub", "volume scrub"), immediate: true }),
    deleteAction("volume", {
      ...removal(volume, "volume", `All data on this ${bytes(status.sizeBytes)} volume is lost.`),
      done: () => leave(pathOf("volumes", volume), "/storage"),
    }),
  ];
}

export function Volumes() {
  const add = createAction("volume", {
    ...creation("volume"),
    fields: {
      name: nameField,
      size: sizeField,
      image: { label: "Image", flag: "image", options: diskImages },
      replicas: replicasField,
      store: storeField,
      encrypt: encryptField,
    },
    request: (v) => ({
      name: v.name,
      spec: {
        sizeBytes: parseSize(v.size),
        image: v.image,
        replicas: Number(v.replicas),
        storage: { store: v.store, encrypted: !!v.encrypt },
      },
    }),
  });
  return (
    <List label="volumes" rows={live.volume.visible} columns={volumeColumns()} menu={volumeActions} actions={[add]} />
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
  return (
    <Page title={name} parent={["Storage", "/storage"]} state={volumeState(volume)} actions={volumeActions(volume)}>
      <Notices items={[status.advice]} />
      <Notices tone="idle" items={status.activity} />
      <Card title="Details">
        <Facts
          of={{
            Size: bytes(status.sizeBytes),
            Project: project,
            Store: status.store,
            Encryption: volume.record.spec?.storage?.encrypted ? "Required" : "Optional",
            Primary: serverLink(serverName(status.attachment?.serverId)),
            Base: status.base,
            "Last scrub": <Time at={status.scrub?.finishedAt} />,
          }}
        />
      </Card>
      <Tabs
        base={pathOf("volumes", volume)}
        tabs={{
          Replicas: replicas,
          Snapshots: <Snapshots volumes={[volume]} />,
          Events: <ObjectEvents kind="volume" name={name} project={project} />,
        }}
      />
    </Page>
  );
}
