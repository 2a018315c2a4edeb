import { rpc } from "@/api/rpc";
import { can, isClusterAdmin } from "@/api/session";
import { type Live, live, names } from "@/api/store";
import { CredentialType, type ProjectSpec } from "@/gen/argon/v1/access_pb";
import { HostAccess, HostAccessSchema } from "@/gen/argon/v1/permission_pb";
import { AuditResult, type Event as ClusterEvent } from "@/gen/argon/v1/event_pb";
import { type Field, type Values } from "@/lib/action";
import { type Amount, compare, enumName, exactSize } from "@/lib/format";
import { useQuery } from "@/lib/hooks";
import { lines, match, parseEnum, parseSize } from "@/lib/parse";
import { resourceKind } from "@/lib/resource";
import { currentProject, param, setParam } from "@/lib/router";
import { Credentials } from "@/pages/access/account";
import { Groups, removalFlags, Roles, Users } from "@/pages/access/users";
import { col } from "@/ui/columns";
import { Page, Tabs } from "@/ui/layout";
import { List } from "@/ui/table";

const featureName = (feature: HostAccess) => enumName(HostAccess, feature).replaceAll(" ", "-");

function projectFields(spec?: ProjectSpec): Record<string, Field> {
  const quota = (label: string, flag: string, value?: string): Field => ({
    label,
    flag,
    required: true,
    value: value || "unlimited",
  });
  return {
    description: { label: "Description", flag: "description", value: spec?.description },
    require_encryption: {
      label: "Require encrypted disks",
      type: "checkbox",
      flag: "encrypt",
      value: spec?.requireEncryption,
    },
    "quota.cpus": { ...quota("vCPUs", "cpus", spec?.quota?.cpus?.toString()), section: "Quotas" },
    "quota.memory_bytes": quota("Memory", "memory", exactSize(spec?.quota?.memoryBytes)),
    "quota.storage_bytes": quota("Storage", "storage", exactSize(spec?.quota?.storageBytes)),
    "quota.ips": quota("IP addresses", "ips", spec?.quota?.ips?.toString()),
    host_access: {
      section: "Host access",
      label: "Features",
      type: "list",
      flag: "allow",
      options: HostAccessSchema.values.slice(1).map((v) => featureName(v.number)),
      value: spec?.hostAccess.map(featureName),
      hint: "Each feature weakens the isolation of the servers: machines without KVM, extra container capabilities, shares in containers, direct kernel boot on Xen, and published ports below 1024.",
    },
    network_ids: {
      label: "Bridged networks",
      type: "list",
      flag: "network",
      options: names(live.network.in("default").filter((n) => n.record.spec?.kind.case === "bridged")),
      value: spec?.networkIds,
    },
  };
}

function projectSpec(v: Values) {
  const size = (text: string) => (text === "unlimited" ? undefined : text === "0" ? 0n : parseSize(text));
  const number = (text: string) =>
    text === "unlimited" ? undefined : BigInt(match(text, /^(\d+)$/, "quota", 'a number or "unlimited"')[0]);
  return {
    description: v.description,
    requireEncryption: !!v.require_encryption,
    quota: {
      cpus: number(v["quota.cpus"]),
      memoryBytes: size(v["quota.memory_bytes"]),
      storageBytes: size(v["quota.storage_bytes"]),
      ips: number(v["quota.ips"]),
    },
    hostAccess: lines(v.host_access).map((name) => parseEnum(HostAccess, name)),
    networkIds: lines(v.network_ids),
  };
}

const projectKind = resourceKind("project", { command: "project", fields: projectFields, spec: projectSpec });

const editProject = ({ record }: Live<"project">) =>
  projectKind.edit(record, (v) => [
    ...removalFlags("--disallow", record.spec?.hostAccess.map(featureName), v.host_access),
    ...removalFlags("--remove-network", record.spec?.networkIds, v.network_ids),
  ]);

function Projects() {
  const usage =
    (key: "cpus" | "memoryBytes" | "storageBytes" | "ips") =>
    (p: Live<"project">): [Amount?, Amount?] => [p.record.status?.used?.[key], p.record.spec?.quota?.[key]];
  return (
    <List<Live<"project">>
      label="projects"
      rows={live.project.all}
      actions={[projectKind.create("Create project")]}
      menu={(p) => [
        editProject(p),
        projectKind.remove(p.record, "The project's default network and its role bindings are deleted."),
      ]}
      columns={[
        col.name(),
        col.text("Description", (p) => p.record.spec?.description),
        col.meter("vCPUs", usage("cpus"), String),
        col.meter("Memory", usage("memoryBytes")),
        col.meter("Storage", usage("storageBytes")),
        col.meter("IPs", usage("ips"), String),
      ]}
    />
  );
}

function AuditLog() {
  const pageToken = param("page");
  const { data, error } = useQuery(
    rpc.event.listEvents,
    { kind: "audit", limit: 500, pageToken },
    { project: currentProject.value, refreshMs: 10_000 },
  );
  return (
    <List<ClusterEvent>
      label="entries"
      rows={data?.events.toSorted((a, b) => compare(b.id, a.id))}
      error={error}
      toolbar={() => (
        <div class="row end">
          <button disabled={!pageToken} onClick={() => setParam("page", "")}>
            Newest
          </button>
          <button disabled={!data?.nextPageToken} onClick={() => setParam("page", data?.nextPageToken ?? "")}>
            Older
          </button>
        </div>
      )}
      columns={[
        col.time("Time", (e) => e.time, true),
        col.text("User", (e) => e.audit?.user || e.audit?.credential),
        col.text("Source", (e) => e.audit?.sourceAddress, 120),
        col.text("Action", (e) => e.reason),
        col.text("Object", (e) => [e.project, e.subjectName].filter(Boolean).join("/")),
        col.state((e) => enumName(AuditResult, e.audit?.result), "Result"),
        col.text("Details", (e) => e.audit?.errorReason || e.audit?.details),
      ]}
    />
  );
}

export function AccessPage() {
  const [clusterAdmin, admin] = [isClusterAdmin(), can(rpc.access.listRoles)];
  return (
    <Page title="Access">
      <Tabs
        base="/access"
        tabs={{
          Projects: <Projects />,
          Users: clusterAdmin && <Users />,
          Groups: clusterAdmin && <Groups />,
          Roles: admin && <Roles />,
          "API tokens": <Credentials type={CredentialType.API_TOKEN} />,
          Sessions: <Credentials type={CredentialType.SESSION} />,
          "Audit log": admin && <AuditLog />,
        }}
      />
    </Page>
  );
}
