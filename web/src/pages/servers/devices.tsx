import { rpc } from "@/api/rpc";
import { type DevicePool, type DevicePoolSpec, type HostDeviceView } from "@/gen/argon/v1/device_pool_pb";
import { type Field, type Values } from "@/lib/action";
import { useQuery } from "@/lib/hooks";
import { commaList } from "@/lib/parse";
import { resourceKind } from "@/lib/resource";
import { col } from "@/ui/columns";
import { Failure } from "@/ui/display";
import { Card } from "@/ui/layout";
import { Table } from "@/ui/table";

const poolFields = (spec?: DevicePoolSpec): Record<string, Field> => ({
  pci_ids: { label: "PCI IDs", type: "commas", flag: "pci", hint: "Such as 10de:2204.", value: spec?.pciIds.join() },
  usb_ids: { label: "USB IDs", type: "commas", flag: "usb", hint: "Instead of PCI IDs.", value: spec?.usbIds.join() },
  locations: {
    label: "Locations",
    type: "commas",
    flag: "location",
    placeholder: "All servers",
    hint: "Each is SERVER or SERVER/ADDRESS.",
    value: spec?.locations.join(),
  },
  projects: { label: "Granted to projects", type: "commas", flag: "grant", value: spec?.projects.join() },
  description: { label: "Description", flag: "description", value: spec?.description },
});

const poolSpec = (v: Values) => ({
  pciIds: commaList(v.pci_ids),
  usbIds: commaList(v.usb_ids),
  locations: commaList(v.locations),
  projects: commaList(v.projects),
  description: v.description,
});

const pools = resourceKind("devicePool", { command: "device-pool", fields: poolFields, spec: poolSpec });

export function DevicePools() {
  const { rows, error } = pools.useList(15_000);
  return (
    <Card title="Device pools" actions={[pools.create("Create device pool")]}>
      <Failure error={error} />
      <Table<DevicePool>
        label="device pools"
        rows={rows}
        columns={[
          col.text("Name", (p) => p.meta?.name),
          col.text("IDs", (p) => p.spec?.pciIds.join(", ") || p.spec?.usbIds.join(", ")),
          col.text("Free", (p) => `${p.status?.free} of ${p.status?.total}`),
          col.text("Projects", (p) => p.spec?.projects.join(", ")),
          col.text("Description", (p) => p.spec?.description),
        ]}
        menu={(p) => [pools.edit(p), pools.remove(p, "The pool and its grants are lost.")]}
      />
    </Card>
  );
}

export function HostDevices({ server }: { server: string }) {
  const { data, error } = useQuery(rpc.devicePool.listHostDevices, { server }, { refreshMs: 15_000 });
  return (
    <Card title="PCI and USB devices">
      <Failure error={error} />
      <Table<HostDeviceView>
        label="devices"
        rows={data?.devices}
        columns={[
          col.text("Address", (d) => d.device?.address),
          col.text("ID", (d) => d.device?.id),
          col.text("Description", (d) => d.device?.description),
          col.text("Pools", (d) => d.pools.join(", ")),
          col.text("Machine", (d) => d.machine),
          col.text("Problem", (d) => d.device?.problem),
        ]}
      />
    </Card>
  );
}
