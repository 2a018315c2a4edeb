import { create, merge } from "@bufbuild/protobuf";
import { call, stream } from "@/api/client";
import { rpc } from "@/api/rpc";
import { openSocket } from "@/api/socket";
import { live } from "@/api/store";
import { sendFile } from "@/api/upload";
import { type Machine, MachineSpecSchema } from "@/gen/argon/v1/machine_pb";
import { DefinitionFormat } from "@/gen/argon/v1/machine_service_pb";
import { type Submission, type Values } from "@/lib/action";
import { bytes } from "@/lib/format";
import { isBelow } from "@/lib/schema";
import { appliesTo, machines, networkFields, sizeFields, storageFields } from "@/pages/machines/form";
import { diskImages, imageImports, imagesOfFormat } from "@/pages/storage/images";
import { runningTasks, TaskTable } from "@/pages/tasks";
import { Notices } from "@/ui/display";
import { Form } from "@/ui/form";
import { Page } from "@/ui/layout";
import { toast } from "@/ui/toast";

const sources = [
  ["image", "Disk image"],
  ["cd", "Install from an ISO"],
  ["volumeIds", "Existing volumes"],
  ["container", "System container"],
] as [string, string][];

const isContainer = (v: Values) => v.source === "container";

/** Has a server download the image first, if that is a URL or a name such as debian:13. */
function createFromUrl(machine: Machine, { image: url, project }: Values, { onProgress }: Submission) {
  if (!url.includes(":")) return undefined;
  machine.spec!.image = "";
  return (async () => {
    for await (const r of stream(rpc.machine.createMachineFromUrl, { machine, url }, { project })) {
      onProgress(`${r.phase} ${bytes(r.doneBytes)}`);
      r.warnings.forEach((warning) => toast(warning, "warn"));
    }
  })();
}

const createMachine = () =>
  machines.create({
    open: true,
    command: (v) => ["machine", "create", v.name || "NAME", ...(isContainer(v) ? ["--container"] : [])],
    applies: (path, v) => appliesTo(isContainer(v), path) && !["container.system", "container.imageId"].includes(path),
    fields: () => ({
      source: { extra: true, label: "Source", required: true, options: sources },
      image: {
        flag: "image",
        required: true,
        hint: "An image in this project, a URL, or a name such as debian:13.",
        suggestions: diskImages,
        when: (v) => v.source === "image",
      },
      root: {
        extra: true,
        label: "Root file system image",
        flag: "image",
        required: true,
        options: imagesOfFormat("root-disk"),
        when: isContainer,
      },
      cd: {
        label: "ISO image",
        flag: "cdrom",
        required: true,
        hint: "",
        options: imagesOfFormat("iso"),
        when: (v) => v.source === "cd",
      },
      volumeIds: { label: "Volumes", flag: "volume", required: true, when: (v) => v.source === "volumeIds" },
      diskBytes: {
        label: "Disk size",
        flag: "disk",
        hint: "An ISO needs a size.",
        placeholder: "Size of the image",
        when: (v) => v.source !== "volumeIds",
      },
      ...sizeFields,
      memoryBytes: { ...sizeFields.memoryBytes, value: "1GiB" },
      "cloudInit.user": { section: "Login", flag: "user", hint: "", placeholder: "Default user of the image" },
      "cloudInit.sshKeys": { label: "SSH public keys", flag: "ssh-key", hint: "Installed by cloud-init." },
      ...networkFields(),
      on: { section: "Placement", label: "Server", flag: "on", choose: true, hint: "", placeholder: "Automatic" },
      ...storageFields,
      labels: {},
    }),
    prepare: (v) => (isContainer(v) ? { ...v, image: v.root, "container.system": "on" } : v),
    send: createFromUrl,
  });

export function CreateMachinePage() {
  return (
    <Page title="Create machine" parent={["Machines", "/machines"]} actions={imageImports()}>
      <TaskTable tasks={runningTasks().filter((t) => t.record.kind === "image")} />
      <Form action={createMachine()} />
    </Page>
  );
}

const definitions: Record<string, DefinitionFormat> = {
  conf: DefinitionFormat.PROXMOX,
  xml: DefinitionFormat.LIBVIRT,
  cfg: DefinitionFormat.XL,
};

const formatOf = (file: File) => definitions[file.name.split(".").at(-1)!];

/** Applies the definition among the files, if any. It returns the disks in the definition's order, and its notes. */
async function applyDefinition(machine: Machine, files: File[], project: string) {
  const source = files.find(formatOf);
  const rest = files.filter((file) => file !== source).map((file) => ({ file, raw: false }));
  if (!source) return { disks: rest, notes: [] };
  const request = { format: formatOf(source), definition: new Uint8Array(await source.arrayBuffer()) };
  const {
    spec = create(MachineSpecSchema),
    notes,
    disks,
  } = await call(rpc.machine.convertMachineDefinition, request, { project });
  const macs = spec.networks.map((nic) => nic.mac);
  if (machine.spec!.networks.length) spec.networks = [];
  else if (spec.networks.length && live.network.find("default", project)) spec.networks[0].networkId = "default";
  merge(MachineSpecSchema, spec, machine.spec!);
  spec.networks.forEach((nic, i) => (nic.mac ||= macs[i] ?? ""));
  machine.spec = spec;
  const listed = (file: File) => disks.findIndex((disk) => disk.source.split(/[/:]/).at(-1) === file.name);
  if (rest.length < disks.length) throw new Error(`${source.name} has ${disks.length} disks. Select their files too.`);
  const ordered = rest.toSorted((a, b) => listed(a.file) - listed(b.file));
  return { disks: ordered.map(({ file }) => ({ file, raw: !!disks[listed(file)]?.raw })), notes };
}

async function upload(machine: Machine, { project }: Values, { files = [], onProgress }: Submission) {
  const archive = files.find((file) => /\.(vma|xva|tar|tgz)\b/.test(file.name));
  if (archive) throw new Error(`${archive.name} must be unpacked on your computer. Use the equivalent command.`);
  const { disks, notes } = await applyDefinition(machine, files, project);
  const socket = openSocket(rpc.machine.importMachine, project, (r) => {
    onProgress(`${r.phase} ${bytes(r.doneBytes)}`);
    notes.push(...r.warnings);
  });
  socket.send({ part: { case: "machine", value: machine } });
  for (const { file, raw } of disks) {
    socket.send({
      part: { case: "file", value: { name: file.name, sizeBytes: BigInt(file.size), format: raw ? "raw" : "" } },
    });
    await sendFile(socket, file);
  }
  socket.end();
  await socket.done;
  return notes.length ? <Notices items={notes} /> : undefined;
}

const notImported = ["image", "volumeIds", "cd", "floppy", "cloudInit", "on"];

export const importMachine = () =>
  machines.create({
    label: "Import machine",
    method: rpc.machine.importMachine,
    description: "Keep this tab open until the import has finished. The machine is created stopped.",
    open: true,
    command: (v) => ["machine", "import", v.name || "NAME", v.files || "FILE"],
    script: () => undefined,
    applies: (path) => appliesTo(false, path) && !notImported.some((prefix) => isBelow(path, prefix)),
    fields: () => ({
      files: {
        extra: true,
        label: "Files",
        type: "file",
        multiple: true,
        required: true,
        hint: "An OVA, or disk images with an optional definition from Proxmox VE (.conf), libvirt (.xml) or Xen (.cfg).",
      },
      cpus: { ...sizeFields.cpus, placeholder: "From the files" },
      memoryBytes: { ...sizeFields.memoryBytes, placeholder: "From the files" },
      ...networkFields(),
      ...storageFields,
    }),
    send: upload,
  });
