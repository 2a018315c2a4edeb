import { networkField, replicasField, storeField, type Values } from "@/lib/action";
import { lines } from "@/lib/parse";
import { resourceKind } from "@/lib/resource";
import { isBelow } from "@/lib/schema";
import { type Design } from "@/lib/schema-form";

/** Returns the fields for the published ports and the NICs of a machine, or of the template at a prefix. */
export const networkFields = (prefix = ""): Design => ({
  [`${prefix}ports`]: { section: "Network", label: "Published ports", hint: "" },
  [`${prefix}ports.clusterPort`]: { label: "Port on the servers", required: true, hint: "" },
  [`${prefix}ports.guestPort`]: { label: "Port in the workload", required: true, hint: "" },
  [`${prefix}ports.udp`]: { label: "UDP", hint: "" },
  [`${prefix}networks`]: { label: "NICs", hint: "A new workload without NICs joins the project's default network." },
  [`${prefix}networks.networkId`]: { options: networkField.options, placeholder: "User-mode networking", hint: "" },
  [`${prefix}networks.addresses`]: { placeholder: "Automatic", hint: "" },
});

export const sizeFields: Design = {
  cpus: { label: "vCPUs", flag: "cpus", hint: "" },
  memoryBytes: { flag: "memory", hint: "" },
};

export const storageFields: Design = {
  replicas: { ...replicasField, hint: "" },
  "storage.store": { ...storeField, hint: "" },
  "storage.encrypted": { label: "Encrypt", flag: "encrypt", hint: "Store the data only on encrypted disks." },
};

const vmFields = [
  "model",
  "firmware",
  "acceleration",
  "cloudInit",
  "directBoot",
  "cd",
  "floppy",
  "bootUrl",
  "machineVersion",
];

/** Reports whether a field applies to a virtual machine, or to a system container. The Disks tab changes disks. */
export function appliesTo(isContainer: unknown, path: string): boolean {
  const others = [...(isContainer ? vmFields : ["container", "volumes"]), "newDisks", "detach"];
  return !others.some((prefix) => isBelow(path, prefix));
}

export const machines = resourceKind("machine", {
  command: "machine",
  list: "/machines",
  applies: (path, _: Values, m) => appliesTo(m?.spec?.container, path),
  fields: () => ({
    ...sizeFields,
    diskBytes: { label: "Disk size", hint: "A disk can only grow." },
    onFailure: {
      label: "Failover policy",
      flag: "on-failure",
      hint: "Restart elsewhere, resume elsewhere from the last periodic checkpoint, or stay and wait for the server.",
    },
    firmware: { flag: "firmware", hint: "Can change only while the machine is stopped." },
    "model.boot": { label: "Boot from", flag: "boot-from" },
    volumeIds: {
      label: "Disks in boot order",
      danger: (was, now) =>
        lines(was).some((disk) => !lines(now).includes(disk)) &&
        "The guest loses the removed disks. Their volumes are kept.",
      hint: "One volume on each line. The machine's own boot disk comes first, unless it is listed.",
    },
    ...networkFields(),
    deletionProtection: {},
    labels: {},
    stopped: { group: "General", danger: "The machine starts or shuts down." },
    checkpointsKept: { group: "General", danger: "Periodic checkpoints beyond the new limit are removed." },
  }),
});
