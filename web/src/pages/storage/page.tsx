import { rpc } from "@/api/rpc";
import { isClusterAdmin, seesCluster } from "@/api/session";
import { type Live, live, names } from "@/api/store";
import { type DiskView } from "@/gen/argon/v1/server_service_pb";
import { StoreHealth } from "@/gen/argon/v1/store_pb";
import {
  action,
  type Actions,
  creation,
  encryptField,
  nameField,
  networkField,
  on,
  removal,
  replicasField,
  sizeField,
  storeField,
} from "@/lib/action";
import { enumName, exactSize } from "@/lib/format";
import { lines, parseSize } from "@/lib/parse";
import { createAction, deleteAction, updateAction } from "@/lib/resource";
import { backUp } from "@/pages/backups/actions";
import { machineState } from "@/pages/machines/actions";
import { ExternalShares } from "@/pages/storage/external";
import { Images } from "@/pages/storage/images";
import { Orphans } from "@/pages/storage/orphans";
import { Registries } from "@/pages/storage/registries";
import { Snapshots, Volumes } from "@/pages/storage/volumes";
import { col } from "@/ui/columns";
import { Bullets, Copyable } from "@/ui/display";
import { Page, Tabs } from "@/ui/layout";
import { List } from "@/ui/table";

function shareActions(share: Live<"share">): Actions {
  const { name, project, record } = share;
  return [
    updateAction("share", {
      label: "Resize",
      pin: share.pin,
      project,
      fields: { size: { label: "Size", required: true, value: exactSize(record.spec?.sizeBytes) } },
      command: (v) => ["share", "resize", name, v.size],
      request: (v) => ({ name, spec: { sizeBytes: parseSize(v.size) } }),
    }),
    action(rpc.share.createShareSnapshot, {
      label: "Take snapshot",
      pin: share.pin,
      project,
      fields: { name: nameField },
      command: (v) => ["share", "snapshot", name, v.name || "NAME"],
      request: (v) => ({ name, snapshot: v.name }),
    }),
    backUp("share", share),
    deleteAction("share", removal(share, "share", "All files and snapshots in the share are lost.")),
  ];
}

function Shares() {
  const add = createAction("share", {
    ...creation("share"),
    fields: { name: nameField, size: sizeField, replicas: replicasField, store: storeField, network: networkField },
    request: (v) => ({
      name: v.name,
      spec: { sizeBytes: parseSize(v.size), replicas: Number(v.replicas), store: v.store, networkId: v.network },
    }),
  });
  return (
    <List<Live<"share">>
      label="shares"
      rows={live.share.visible}
      actions={[add]}
      menu={shareActions}
      columns={[
        col.name(),
        col.state((s) => machineState(s.status.fileServer)),
        col.project(),
        col.meter("Used", (s) => [s.status.usage?.usedBytes, s.record.spec?.sizeBytes]),
        col.text("Address", (s) => s.status.addresses[0]),
        col.tags("Used by", (s) => s.status.users),
        col.tags("Snapshots", (s) => s.status.snapshots),
        col.text("Problem", (s) => s.status.problem),
      ]}
    />
  );
}

const diskName = (d: DiskView) => d.disk?.name || "main";

const showKey = (r: { recoveryKey: string }) => (
  <>
    <p>Save this recovery key outside the cluster.</p>
    <Copyable text={r.recoveryKey} />
  </>
);

function keyActions(d: DiskView): Actions {
  if (!d.disk?.keyId) return [];
  const common = { request: () => ({ name: d.server, disk: diskName(d) }), done: showKey };
  return [
    action(rpc.server.getDiskRecoveryKey, {
      ...on({ name: diskName(d) }, "Show recovery key", `disk recovery-key ${d.server}`),
      ...common,
    }),
    action(rpc.server.rotateDiskKey, {
      ...on({ name: diskName(d) }, "Rotate key", `disk rotate-key ${d.server}`),
      ...common,
      danger: "The old recovery key and older catalog backups no longer unlock the disk.",
    }),
  ];
}

export function Disks({ servers }: { servers: Live<"server">[] }) {
  const add = action(rpc.server.addDisk, {
    label: "Add disk",
    danger: "An empty block device is formatted.",
    fields: {
      server: { label: "Server", required: true, options: names(servers) },
      path: { label: "Device or directory", required: true },
      class: { label: "Class", flag: "class" },
      store: { label: "Ceph store", flag: "store", options: names(live.store.all) },
      encrypt: encryptField,
    },
    command: (v) => ["disk", "add", v.server, v.path || "PATH"],
    request: (v) => ({ server: v.server, path: v.path, class: v.class, store: v.store, encrypt: !!v.encrypt }),
    done: (r) => (
      <>
        <Bullets items={[r.found, ...r.adoptions]} />
        {r.recoveryKey && showKey(r)}
      </>
    ),
  });
  const remove = (d: DiskView) =>
    action(rpc.server.setDisk, {
      ...on({ name: diskName(d) }, "Remove", `disk rm ${d.server}`),
      danger: "The disk's replicas move to other disks, and its capacity is no longer available.",
      request: () => ({ name: d.server, disk: diskName(d), leaving: true }),
    });
  return (
    <List<DiskView>
      label="disks"
      rows={servers.flatMap((s) => s.view.disks)}
      rowKey={(d) => `${d.server}/${diskName(d)}`}
      actions={[add]}
      menu={(d) => [...keyActions(d), remove(d)]}
      columns={[
        col.text("Disk", diskName, 100),
        col.server((d) => d.server),
        col.state((d) =>
          !live.server.find(d.server)?.view.alive
            ? "down"
            : d.disk?.problem
              ? "failed"
              : d.disk?.leaving
                ? "evacuating"
                : "healthy",
        ),
        col.meter("Used", ({ usage }) => [usage && usage.totalBytes - usage.freeBytes, usage?.totalBytes]),
        col.text("Encrypted", ({ disk }) => (disk?.keyId ? "yes" : disk?.encrypted ? "by host" : "no"), 100),
        col.text("Replicas", (d) => d.replicas, 85),
        col.text("Checksum errors", (d) => Number(d.disk?.checksumErrors ?? 0), 135),
        col.text("Path", (d) => d.disk?.path),
        col.tags("Only copy of", (d) => d.volumesLostOnFailure),
        col.text("Problem", (d) => d.disk?.problem),
      ]}
    />
  );
}

function Stores() {
  const add = createAction("store", {
    ...creation("store", "Create Ceph store"),
    danger: "The devices are formatted.",
    fields: {
      name: nameField,
      replicas: replicasField,
      disks: { label: "Devices", type: "list", flag: "disk", required: true, hint: "One SERVER:PATH on each line." },
      encrypt: encryptField,
    },
    request: (v) => ({
      name: v.name,
      spec: { disks: lines(v.disks), replicas: Number(v.replicas), encrypted: !!v.encrypt },
    }),
  });
  return (
    <List<Live<"store">>
      label="stores"
      rows={live.store.all}
      empty="No Ceph stores. Volumes use the built-in mirror and local stores."
      actions={[add]}
      menu={(s) => [
        deleteAction(
          "store",
          removal(
            s,
            "store",
            s.status.deployment
              ? "The Ceph cluster is destroyed."
              : "The connection and its key are deleted. The Ceph cluster is unchanged.",
          ),
        ),
      ]}
      columns={[
        col.name(),
        col.state((s) => enumName(StoreHealth, s.status.health)),
        col.meter("Used", (s) => [s.status.usedBytes, s.status.usedBytes + s.status.availableBytes]),
        col.text("Volumes", (s) => s.status.volumes, 90),
        col.text("Shares", (s) => s.status.shares, 90),
        col.text("Detail", (s) => s.status.detail),
      ]}
    />
  );
}

export function StoragePage() {
  return (
    <Page title="Storage">
      <Tabs
        base="/storage"
        tabs={{
          Volumes: <Volumes />,
          Snapshots: <Snapshots volumes={live.volume.visible} />,
          Shares: <Shares />,
          "External shares": <ExternalShares />,
          Images: <Images />,
          Registries: <Registries />,
          Disks: seesCluster() && <Disks servers={live.server.all} />,
          Stores: <Stores />,
          Orphans: isClusterAdmin() && <Orphans />,
        }}
      />
    </Page>
  );
}
