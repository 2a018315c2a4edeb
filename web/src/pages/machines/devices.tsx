import { rpc } from "@/api/rpc";
import { live, type Live } from "@/api/store";
import { CheckpointPurpose, CheckpointState } from "@/gen/argon/v1/checkpoint_pb";
import { type MachineSpec, type NetworkInterface } from "@/gen/argon/v1/machine_pb";
import { Medium } from "@/gen/argon/v1/volume_pb";
import { action, nameField, on, removal, sizeField, type Values } from "@/lib/action";
import { enumName } from "@/lib/format";
import { parseSize } from "@/lib/parse";
import { updateAction } from "@/lib/resource";
import { machines, networkFields } from "@/pages/machines/form";
import { imagesOfFormat } from "@/pages/storage/images";
import { freeVolumes, Snapshots, volumeColumns, volumes } from "@/pages/storage/volumes";
import { col } from "@/ui/columns";
import { Bullets } from "@/ui/display";
import { List } from "@/ui/table";

const nicOptions = (nic: NetworkInterface) => [
  ...nic.aliases.map((alias) => `alias=${alias}`),
  ...nic.allowedIps.map((ip) => `allow-ip=${ip}`),
  ...nic.allowedMacs.map((mac) => `allow-mac=${mac}`),
  ...nic.trunkVlans.map((id) => `trunk=${id}`),
  ...(nic.noAntiSpoofing ? ["no-anti-spoofing"] : []),
];

interface Props {
  machine: Live<"machine">;
}

export const volumesOf = (m: Live<"machine">) =>
  m.status.volumeNames.flatMap((name) => live.volume.find(name, m.project) ?? []);

/** Edits a list in the machine's latest spec, so that changes made while the dialog was open are kept. */
function editList<Spec>(machine: Live<"machine">, path: string, edit: (spec: MachineSpec) => Spec) {
  const { meta, record } = live.machine.get(machine.id) ?? machine;
  return { name: machine.name, revision: meta.revision, spec: edit(record.spec!), paths: [path] };
}

export function MachineDisks({ machine }: Props) {
  const { name, project } = machine;
  const add = (v: Values) => ["machine", "disk", "add", name, v.name || "VOLUME"];
  const detach = (volume: Live<"volume">) =>
    volume.status.medium === Medium.CD
      ? updateAction("machine", {
          ...on(machine, "Eject", "machine cd eject"),
          request: () => ({ name, paths: ["cd"] }),
        })
      : updateAction("machine", {
          ...on(volume, "Detach", `machine disk rm ${name}`),
          danger: "The guest loses access to the disk. The volume is kept.",
          request: () => ({ name, spec: { detach: [volume.name] } }),
        });
  return (
    <List
      label="disks"
      rows={volumesOf(machine)}
      columns={volumeColumns()}
      menu={(v) => [volumes.edit(v.record), detach(v)]}
      actions={[
        updateAction("machine", {
          label: "Insert CD",
          project,
          fields: { image: { label: "ISO image", required: true, options: imagesOfFormat("iso") } },
          command: (v) => ["machine", "cd", "insert", name, v.image],
          request: (v) => ({ name, spec: { cd: v.image } }),
        }),
        updateAction("machine", {
          label: "Attach volume",
          pin: machine.pin,
          project,
          fields: { name: { label: "Volume", required: true, options: freeVolumes } },
          command: add,
          request: (v) => editList(machine, "volume_ids", (s) => ({ volumeIds: [...s.volumeIds, v.name] })),
        }),
        updateAction("machine", {
          label: "Add disk",
          project,
          fields: { name: nameField, size: sizeField },
          command: add,
          request: (v) => ({ name, spec: { newDisks: [{ name: v.name, sizeBytes: parseSize(v.size) }] } }),
        }),
      ]}
    />
  );
}

export function MachineNics({ machine }: Props) {
  return (
    <List<NetworkInterface>
      label="NICs"
      rows={machine.record.spec?.networks}
      rowKey={(n) => n.mac}
      columns={[
        col.link("Network", (n) => ({ kind: "network", name: n.networkId || "user", project: machine.project })),
        col.text("MAC address", (n) => n.mac),
        col.tags("Addresses", (n) => n.addresses),
        col.tags("Options", (n) => nicOptions(n)),
      ]}
      actions={[machines.edit(machine.record, "Edit NICs and ports", () => networkFields())]}
    />
  );
}

export function MachineSnapshots({ machine }: Props) {
  const take = action(rpc.snapshot.createSnapshot, {
    label: "Take snapshot",
    pin: machine.pin,
    project: machine.project,
    description: "All disks are captured at the same instant.",
    fields: { name: nameField },
    command: (v) => ["machine", "snapshot", machine.name, v.name || "NAME"],
    request: (v) => ({ machine: machine.name, name: v.name }),
  });
  return <Snapshots volumes={volumesOf(machine)} machine={machine.name} actions={[take]} />;
}

export function Checkpoints({ machine }: Props) {
  const { name } = machine;
  return (
    <List<Live<"checkpoint">>
      label="checkpoints"
      rows={live.checkpoint.all.filter((c) => c.record.machineId === machine.id)}
      empty="No checkpoints. A checkpoint saves the memory and the disks of a running machine."
      columns={[
        col.name(),
        col.state((c) => enumName(CheckpointState, c.record.state)),
        col.text("Type", (c) => enumName(CheckpointPurpose, c.record.purpose), 110),
        col.size("Stored", (c) => c.record.storedBytes),
        col.time("Taken", (c) => c.record.taken),
        col.text("Problem", (c) => c.record.reason || c.view.unusableReason),
      ]}
      menu={(c) => [
        action(rpc.machine.resumeMachine, {
          ...on(c, "Restore", `machine resume ${name} --from`),
          description: "The machine must be stopped.",
          danger: `Every change to the memory and disks of ${name} since this checkpoint is lost.`,
          request: () => ({ name, checkpoint: c.name }),
        }),
        action(rpc.machine.cloneMachine, {
          ...on(c, "Clone", "machine clone"),
          description: "The new machine resumes from the saved memory.",
          fields: { name: nameField },
          command: (v) => ["machine", "clone", name, v.name || "NAME", "--checkpoint", c.name],
          request: (v) => ({ name, checkpoint: c.name, clone: v.name }),
          done: ({ notes }) => notes.length > 0 && <Bullets items={notes} />,
        }),
        action(
          rpc.checkpoint.removeCheckpoint,
          removal(c, "checkpoint", "The saved memory and its disk snapshots are lost."),
        ),
      ]}
      actions={[
        action(rpc.machine.checkpointMachine, {
          ...on(machine, "Take checkpoint", "machine checkpoint"),
          fields: { name: { label: "Name", flag: "name", placeholder: "Automatic" } },
          request: (v) => ({ name, checkpoint: v.name }),
        }),
      ]}
    />
  );
}
