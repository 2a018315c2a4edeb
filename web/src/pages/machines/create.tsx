import { live, names } from "@/api/store";
import { FailoverPolicy, Firmware } from "@/gen/argon/v1/machine_pb";
import {
  creation,
  type Field,
  labelsField,
  nameField,
  networkField,
  protectionField,
  replicasField,
  storeField,
  type Values,
} from "@/lib/action";
import { lines, parseEnum, parseLabels, parsePublishedPorts, parseSize } from "@/lib/parse";
import { createAction } from "@/lib/resource";
import { href, navigate, pathOf } from "@/lib/router";
import { schedulingFields, schedulingSpec } from "@/pages/machines/scheduling";
import { diskImages, imageImports, imagesOfFormat } from "@/pages/storage/images";
import { freeVolumes } from "@/pages/storage/volumes";
import { runningTasks, TaskTable } from "@/pages/tasks";
import { Form } from "@/ui/form";
import { Page } from "@/ui/layout";

const profiles = [
  "virtio",
  "modern",
  "legacy",
  "old-linux",
  "windows-11",
  "windows",
  "windows-2008",
  "solaris-10-x86",
  "freebsd",
  "netbsd",
  "openbsd",
  "sco-openserver",
];

const isContainer = (v: Values) => v.source === "container";
const isVm = (v: Values) => !isContainer(v);

const fields = (): Record<string, Field> => ({
  name: nameField,
  source: {
    section: "Boot disk",
    label: "Source",
    required: true,
    options: [
      ["image", "Disk image"],
      ["cd", "Install from an ISO"],
      ["volume", "Existing volume"],
      ["container", "System container"],
    ],
  },
  image: { label: "Image", flag: "image", required: true, options: diskImages, when: (v) => v.source === "image" },
  root: {
    label: "Root file system image",
    flag: "image",
    required: true,
    options: imagesOfFormat("root-disk"),
    when: isContainer,
  },
  ownNetworkConfig: {
    label: "The distribution configures its own network",
    type: "checkbox",
    flag: "own-network-config",
    when: isContainer,
  },
  rootDisk: { label: "Disk size", flag: "disk", value: "8GiB", when: isContainer },
  cd: {
    label: "ISO image",
    flag: "cdrom",
    required: true,
    options: imagesOfFormat("iso"),
    when: (v) => v.source === "cd",
  },
  volume: { label: "Volume", flag: "volume", required: true, options: freeVolumes, when: (v) => v.source === "volume" },
  disk: { label: "Disk size", flag: "disk", placeholder: "Size of the image", when: (v) => v.source === "image" },
  emptyDisk: { label: "Disk size", flag: "disk", value: "32GiB", when: (v) => v.source === "cd" },
  replicas: { ...replicasField, when: (v) => v.source !== "volume" },
  store: { ...storeField, when: (v) => v.source !== "volume" && live.store.all.length },
  cpus: { section: "Hardware", label: "vCPUs", type: "number", flag: "cpus", value: 1, required: true },
  memory: { label: "Memory", flag: "memory", value: "1GiB", required: true },
  profile: {
    label: "Hardware profile",
    flag: "hardware",
    placeholder: "virtio",
    suggestions: () => profiles,
    when: isVm,
  },
  firmware: {
    label: "Firmware",
    flag: "firmware",
    options: [
      ["bios", "BIOS"],
      ["uefi", "UEFI"],
    ],
    placeholder: "Automatic",
    when: isVm,
  },
  network: { ...networkField, section: "Network and login" },
  user: { label: "User", flag: "user", placeholder: "Default user of the image", when: isVm },
  ports: { label: "Published ports", type: "list", flag: "publish", hint: "One on each line, such as 2222:22." },
  keys: { label: "SSH public keys", type: "list", flag: "ssh-key", hint: "Installed by cloud-init.", when: isVm },
  userData: { label: "cloud-init user data", type: "document", flag: "user-data", when: isVm },
  on: { section: "Placement", label: "Server", flag: "on", options: names(live.server.all), placeholder: "Automatic" },
  onFailure: {
    label: "Failover policy",
    flag: "on-failure",
    options: [
      ["restart", "Restart on another server"],
      ["stay", "Wait for the server"],
    ],
    placeholder: "Automatic",
  },
  antiAffinity: {
    label: "Anti-affinity group",
    flag: "anti-affinity",
    hint: "Machines in a group run on different servers.",
  },
  ...schedulingFields(),
  labels: labelsField,
  stopped: { label: "Do not start the machine", type: "checkbox", flag: "stopped" },
  protect: protectionField,
});

const createMachine = () =>
  createAction("machine", {
    ...creation("machine"),
    command: (v) => ["machine", "create", v.name || "NAME", ...(isContainer(v) ? ["--container"] : [])],
    fields: fields(),
    request: (v) => ({
      name: v.name,
      labels: parseLabels(v.labels),
      deletionProtection: !!v.protect,
      spec: {
        image: v.image || v.root,
        container: isContainer(v) ? { system: true, ownNetworkConfig: !!v.ownNetworkConfig } : undefined,
        cd: v.cd,
        diskBytes: parseSize(v.disk || v.emptyDisk || v.rootDisk),
        replicas: Number(v.replicas),
        storage: v.store ? { store: v.store } : undefined,
        on: v.on,
        stopped: !!v.stopped,
        cpus: Number(v.cpus),
        memoryBytes: parseSize(v.memory),
        volumeIds: lines(v.volume),
        model: v.profile ? { profile: v.profile } : undefined,
        firmware: parseEnum(Firmware, v.firmware),
        networks: v.network ? [{ networkId: v.network }] : [],
        ports: parsePublishedPorts(v.ports),
        onFailure: parseEnum(FailoverPolicy, v.onFailure),
        antiAffinity: v.antiAffinity,
        ...schedulingSpec(v),
        cloudInit:
          v.user || v.keys || v.userData
            ? { user: v.user, sshKeys: lines(v.keys), userData: new TextEncoder().encode(v.userData) }
            : undefined,
      },
    }),
    done: (_, { name, project }) => navigate(href(pathOf("machines", { name, project }))),
  });

export function CreateMachinePage() {
  return (
    <Page title="Create machine" parent={["Machines", "/machines"]} actions={imageImports()}>
      <TaskTable tasks={runningTasks().filter((t) => t.record.kind === "image")} />
      <Form action={createMachine()} />
    </Page>
  );
}
