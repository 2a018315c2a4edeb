import { batch, computed, signal } from "@preact/signals";
import { backOff, errorText, pinned, stream } from "@/api/client";
import { rpc } from "@/api/rpc";
import { hasRoles, refreshIdentity } from "@/api/session";
import { type Project } from "@/gen/argon/v1/access_pb";
import { type App } from "@/gen/argon/v1/app_pb";
import { type CheckpointView } from "@/gen/argon/v1/checkpoint_service_pb";
import { type StatusResponse } from "@/gen/argon/v1/cluster_service_pb";
import { type Event as ClusterEvent } from "@/gen/argon/v1/event_pb";
import { type FirewallRule } from "@/gen/argon/v1/firewall_pb";
import { type FloatingIP } from "@/gen/argon/v1/floating_ip_pb";
import { type Image } from "@/gen/argon/v1/image_pb";
import { type Machine } from "@/gen/argon/v1/machine_pb";
import { type Meta } from "@/gen/argon/v1/meta_pb";
import { type Network } from "@/gen/argon/v1/network_pb";
import { type Route } from "@/gen/argon/v1/route_pb";
import { type Secret } from "@/gen/argon/v1/secret_pb";
import { type ServerView } from "@/gen/argon/v1/server_service_pb";
import { type Share } from "@/gen/argon/v1/share_service_pb";
import { type Store } from "@/gen/argon/v1/store_pb";
import { type Task } from "@/gen/argon/v1/task_service_pb";
import { type Volume } from "@/gen/argon/v1/volume_pb";
import { type WatchClusterResponse } from "@/gen/argon/v1/watch_service_pb";
import { compare } from "@/lib/format";
import { currentProject } from "@/lib/router";

/** The server sends a heartbeat every two seconds. */
const silenceMs = 6000;
const maxEvents = 200;

export interface Named {
  id: string;
  name: string;
  project: string;
  meta: Meta;
  pin: string;
}

/** A watched object. Only servers and checkpoints have a view that differs from the record. */
export interface Entry<View, Rec> extends Named {
  view: View;
  record: Rec;
  /** The server sets the status of every resource. */
  status: "status" extends keyof Rec ? NonNullable<Rec["status"]> : never;
}

const lastChange = (meta?: Meta) => meta?.lastChange?.fromRevision ?? 0n;

/** The live objects of one kind. Changes become visible together when they are published. */
class Collection<View, Rec extends { meta?: Meta; status?: unknown }> {
  private staged = new Map<string, Entry<View, Rec>>();
  private dirty = false;
  private published = signal(new Map(this.staged));
  private sorted = computed(() => [...this.published.value.values()].sort((a, b) => compare(a.name, b.name)));
  private byName = computed(() => new Map(this.all.map((entry) => [`${entry.project}/${entry.name}`, entry])));

  constructor(
    private catalogKind: string,
    private recordOf: (view: View) => Rec | undefined,
  ) {}

  get all() {
    return this.sorted.value;
  }

  /** The objects of the project that is selected in the project switcher. */
  get visible() {
    return currentProject.value ? this.in(currentProject.value) : this.all;
  }

  in(project: string) {
    return this.all.filter((entry) => entry.project === project);
  }

  get(id = "") {
    return this.published.value.get(id);
  }

  find(name: string, project = "default") {
    return this.byName.value.get(`${project}/${name}`);
  }

  /** Returns a function that names the kind if a name has since passed to another object. */
  watchNames() {
    const before = this.byName.peek();
    return (name: string, project: string) => {
      const [was, is] = [before, this.byName.peek()].map((entries) => entries.get(`${project}/${name}`));
      return was && is && was.id !== is.id ? this.catalogKind : undefined;
    };
  }

  put(id: string, view: View) {
    const record = this.recordOf(view);
    if (!record?.meta) return;
    const { meta } = record;
    if (lastChange(meta) < lastChange(this.staged.get(id)?.meta)) return; // See showUpdate.
    this.staged.set(id, {
      id,
      ...pinned(this.catalogKind, meta),
      project: meta.project || "default",
      meta,
      view,
      record,
      status: record.status as Entry<View, Rec>["status"],
    });
    this.dirty = true;
  }

  remove(id: string) {
    if (this.staged.delete(id)) this.dirty = true;
  }

  clear() {
    this.staged.clear();
    this.dirty = true;
  }

  publish() {
    if (this.dirty) this.published.value = new Map(this.staged);
    this.dirty = false;
  }
}

/** Every object that the user may read, by the cases of WatchedObject.view. */
export const live = {
  machine: new Collection("machine", (v: Machine) => v),
  app: new Collection("app", (v: App) => v),
  share: new Collection("app", (v: Share) => v),
  volume: new Collection("volume", (v: Volume) => v),
  image: new Collection("image", (v: Image) => v),
  checkpoint: new Collection("checkpoint", (v: CheckpointView) => v.checkpoint),
  network: new Collection("network", (v: Network) => v),
  floatingIp: new Collection("floating-ip", (v: FloatingIP) => v),
  firewallRule: new Collection("firewall-rule", (v: FirewallRule) => v),
  route: new Collection("route", (v: Route) => v),
  secret: new Collection("secret", (v: Secret) => v),
  server: new Collection("server", (v: ServerView) => v.server),
  store: new Collection("store", (v: Store) => v),
  project: new Collection("project", (v: Project) => v),
  task: new Collection("task", (v: Task) => v),
};

export type Live<Kind extends keyof typeof live> = (typeof live)[Kind]["all"][number];

export const clusterStatus = signal<StatusResponse | undefined>(undefined);
/** The latest events, newest first. */
export const recentEvents = signal<ClusterEvent[]>([]);
export const connection = signal<"connecting" | "live" | "disconnected">("connecting");
/** Counts the completed initial syncs. Other streams restart when it changes. */
export const syncCount = signal(0);

export const names = (entries: Named[]) => entries.map((entry) => entry.name);
export const serverName = (id?: string) => live.server.get(id)?.name ?? "";

const collections = Object.values(live);

/** Is like Collection.watchNames, for all kinds. */
export function watchNames() {
  const watches = collections.map((collection) => collection.watchNames());
  return (name: string, project: string) => watches.map((reusedBy) => reusedBy(name, project)).find(Boolean);
}

/** Shows the result of an update before the watch does, so that the user's next change does not conflict with it. */
export function showUpdate(updated: { meta?: Meta }) {
  const id = updated.meta?.id ?? "";
  for (const collection of connection.value === "live" ? collections : []) {
    const shown = collection.get(id);
    if (!shown || lastChange(shown.meta) >= lastChange(updated.meta)) continue;
    collection.put(id, updated as never);
    collection.publish();
  }
}

function stage(response: WatchClusterResponse) {
  for (const id of response.removedIds) collections.forEach((c) => c.remove(id));
  // TypeScript cannot correlate the case of the union with the type of its value.
  for (const { id, view } of response.objects) if (view.case) live[view.case].put(id, view.value as never);
  if (response.status) clusterStatus.value = response.status;
}

/** Follows one stream until it ends or is silent. The previous data stays visible until the stream has synced. */
async function watchOnce(abort: AbortSignal) {
  const silence = new AbortController();
  const arm = (ms: number) => setTimeout(() => silence.abort(), ms);
  const signal = AbortSignal.any([abort, silence.signal]);
  let timer = arm(silenceMs);
  let events: ClusterEvent[] = [];
  let synced = false;
  try {
    await refreshIdentity(signal); // The server aborts the stream when the user's roles change.
    if (!hasRoles()) return;
    collections.forEach((c) => c.clear());
    for await (const response of stream(rpc.watch.watchCluster, {}, { signal })) {
      synced ||= response.synced;
      clearTimeout(timer);
      timer = arm(synced ? silenceMs : 5 * silenceMs); // The initial messages are large.
      stage(response);
      if (response.events.length)
        events = [...response.events, ...events].sort((a, b) => compare(b.id, a.id)).slice(0, maxEvents);
      if (!synced) continue;
      batch(() => {
        collections.forEach((c) => c.publish());
        recentEvents.value = events;
        connection.value = "live";
        if (response.synced) syncCount.value++;
      });
    }
  } finally {
    clearTimeout(timer);
    silence.abort();
  }
}

/** Keeps the collections current until it is aborted. */
export async function watchCluster(abort: AbortSignal) {
  while (!abort.aborted) {
    await watchOnce(abort).catch((error) => console.warn("watch cluster:", errorText(error)));
    connection.value = "disconnected";
    await backOff(abort);
  }
}
