import { pinned } from "@/api/client";
import { rpc } from "@/api/rpc";
import { type DevicePoolSpec, type DevicePoolView, type HostDeviceView } from "@/gen/argon/v1/device_pool_service_pb";
import { action, type Actions, creation, type Field, nameField, on, removal, type Values } from "@/lib/action";
import { useQuery } from "@/lib/hooks";
import { commaList } from "@/lib/parse";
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

const createPool = () =>
  action(rpc.devicePool.createDevicePool, {
    ...creation("device-pool", "Create device pool"),
    fields: { name: nameField, ...poolFields() },
    request: (v) => ({ name: v.name, spec: poolSpec(v) }),
  });

function poolMenu({ pool }: DevicePoolView): Actions {
  if (!pool?.meta) return [];
  const { name, revision } = pool.meta;
  const subject = pinned("device-pool", pool.meta);
  return [
    action(rpc.devicePool.setDevicePool, {
      ...on(subject, "Edit", "device-pool set"),
      edit: true,
      fields: poolFields(pool.spec),
      request: (v, { changed }) => ({ name, revision, spec: poolSpec(v), updateMask: { paths: changed } }),
    }),
    action(rpc.devicePool.removeDevicePool, removal(subject, "device-pool", "The pool and its grants are lost.")),
  ];
}

export function DevicePools() {
  const { data, error } = useQuery(rpc.devicePool.listDevicePools, {}, { refreshMs: 15_000 });
  return (
    <Card title="Device pools" actions={[createPool()]}>
      <Failure error={error} />
      <Table<DevicePoolView>
        label="device pools"
        rows={data?.pools}
        columns={[
          col.text("Name", (p) => p.pool?.meta?.name),
          col.text("IDs", (p) => p.pool?.spec?.pciIds.join(", ") || p.pool?.spec?.usbIds.join(", ")),
          col.text("Free", (p) => `${p.free} of ${p.total}`),
          col.text("Projects", (p) => p.pool?.spec?.projects.join(", ")),
          col.text("Description", (p) => p.pool?.spec?.description),
        ]}
        menu={poolMenu}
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
