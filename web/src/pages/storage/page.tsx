import { rpc } from "@/api/rpc";
import { isClusterAdmin, seesCluster } from "@/api/session";
import { type Live, live, names } from "@/api/store";
import { type DiskView } from "@/gen/argon/v1/server_service_pb";
import { StoreHealth } from "@/gen/argon/v1/store_pb";
import { action, type Actions, encryptField, on, replicasField } from "@/lib/action";
import { enumName } from "@/lib/format";
import { resourceKind } from "@/lib/resource";
import { type Kind, ResourceList } from "@/pages/resource";
import { ExternalShares } from "@/pages/storage/external";
import { Images } from "@/pages/storage/images";
import { Orphans } from "@/pages/storage/orphans";
import { Registries } from "@/pages/storage/registries";
import { Shares } from "@/pages/storage/shares";
import { Snapshots, Volumes } from "@/pages/storage/volumes";
import { col } from "@/ui/columns";
import { Bullets, Copyable } from "@/ui/display";
import { Page, Tabs } from "@/ui/layout";
import { List } from "@/ui/table";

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
  const setClass = (d: DiskView) =>
    action(rpc.server.setDisk, {
      ...on({ name: diskName(d) }, "Edit", `disk set ${d.server}`),
      edit: true,
      fields: {
        class: {
          label: "Class",
          flag: "class",
          value: d.disk?.class,
          hint: "Volumes can require a class, such as ssd.",
        },
      },
      request: (v) => ({ name: d.server, disk: diskName(d), class: v.class }),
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
      menu={(d) => [setClass(d), ...keyActions(d), remove(d)]}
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

const isConnection = (path: string) => /^(external\.|key|newUser)/.test(path);

export const stores: Kind<"store"> = {
  ...resourceKind("store", {
    command: "store",
    list: "/storage/stores",
    applies: (path, _, store) => !isConnection(path) || !store?.status?.deployment,
    fields: () => ({ replicas: replicasField, "external.monitors": { flag: "monitors" }, key: {} }),
  }),
  actions: (s) => [
    stores.edit(s),
    stores.remove(
      s,
      s.status?.deployment
        ? "The Ceph cluster is destroyed."
        : "The connection and its key are deleted. The Ceph cluster is unchanged.",
    ),
  ],
};

function Stores() {
  const connect = stores.create({
    label: "Connect to Ceph",
    command: (v) => ["store", "add", v.name || "NAME", "--conf", "ceph.conf", "--keyring", "FILE"],
    script: () => undefined,
    applies: (path) => !["disks", "encrypted", "replicas", "newUser"].includes(path),
    fields: () => ({
      "external.monitors": { required: true },
      "external.user": { flag: "user", required: true },
      key: { required: true },
      "external.pool": { flag: "pool", required: true },
      "external.fileSystem": { flag: "fs" },
    }),
  });
  const deploy = stores.create({
    label: "Create Ceph store",
    danger: "The devices are formatted.",
    applies: (path) => !isConnection(path),
    fields: () => ({
      disks: { label: "Devices", flag: "disk", required: true },
      replicas: replicasField,
      encrypted: encryptField,
    }),
  });
  return (
    <ResourceList<"store">
      kind={stores}
      empty="No Ceph stores. Volumes use the built-in mirror and local stores."
      actions={[connect, deploy]}
      columns={[
        col.state((s) => enumName(StoreHealth, s.status?.health)),
        col.meter("Used", ({ status }) => [status?.usedBytes, status && status.usedBytes + status.availableBytes]),
        col.text("Volumes", (s) => s.status?.volumes, 90),
        col.text("Shares", (s) => s.status?.shares, 90),
        col.text("Detail", (s) => s.status?.detail),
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
