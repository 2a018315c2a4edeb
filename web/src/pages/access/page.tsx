import { rpc } from "@/api/rpc";
import { can } from "@/api/session";
import { type Live, live, names } from "@/api/store";
import { CredentialType, HostAccess, HostAccessSchema } from "@/gen/argon/v1/access_pb";
import { type ProjectView } from "@/gen/argon/v1/access_service_pb";
import { AuditResult, type Event as ClusterEvent } from "@/gen/argon/v1/event_pb";
import { action, creation, type Field, nameField, on, removal, type Values } from "@/lib/action";
import { type Amount, compare, enumName, exactSize } from "@/lib/format";
import { useQuery } from "@/lib/hooks";
import { lines, match, parseEnum, parseSize } from "@/lib/parse";
import { currentProject, param, setParam } from "@/lib/router";
import { Credentials } from "@/pages/access/account";
import { Groups, removalFlags, Roles, Users } from "@/pages/access/users";
import { col } from "@/ui/columns";
import { Page, Tabs } from "@/ui/layout";
import { List } from "@/ui/table";

const featureName = (feature: HostAccess) => enumName(HostAccess, feature).replaceAll(" ", "-");

function projectFields(view?: ProjectView): Record<string, Field> {
  const spec = view?.project?.spec;
  const quota = (label: string, flag: string, value?: string): Field => ({
    label,
    flag,
    required: true,
    value: value || "unlimited",
  });
  return {
    description: { label: "Description", flag: "description", value: spec?.description },
    cpus: { ...quota("vCPUs", "cpus", spec?.quota?.cpus?.toString()), section: "Quotas" },
    memory: quota("Memory", "memory", exactSize(spec?.quota?.memoryBytes)),
    storage: quota("Storage", "storage", exactSize(spec?.quota?.storageBytes)),
    ips: quota("IP addresses", "ips", spec?.quota?.ips?.toString()),
    allow: {
      section: "Host access",
      label: "Features",
      type: "list",
      flag: "allow",
      options: HostAccessSchema.values.slice(1).map((v) => featureName(v.number)),
      value: spec?.hostAccess.map(featureName),
      hint: "Each feature weakens the isolation of the servers: machines without KVM, extra container capabilities, shares in containers, direct kernel boot on Xen, and published ports below 1024.",
    },
    networks: {
      label: "Bridged networks",
      type: "list",
      flag: "network",
      options: names(live.network.in("default").filter((n) => n.record.spec?.kind.case === "bridged")),
      value: view?.networks,
    },
  };
}

function projectSpec(v: Values) {
  const size = (text: string) => (text === "unlimited" ? undefined : text === "0" ? 0n : parseSize(text));
  const number = (text: string) =>
    text === "unlimited" ? undefined : BigInt(match(text, /^(\d+)$/, "quota", 'a number or "unlimited"')[0]);
  return {
    description: v.description,
    quota: { cpus: number(v.cpus), memoryBytes: size(v.memory), storageBytes: size(v.storage), ips: number(v.ips) },
    hostAccess: lines(v.allow).map((name) => parseEnum(HostAccess, name)),
    networkIds: lines(v.networks),
  };
}

const editProject = (p: Live<"project">) =>
  action(rpc.access.setProject, {
    ...on(p, "Edit", "project set"),
    edit: true,
    fields: projectFields(p.view),
    command: (v) => [
      "project",
      "set",
      p.name,
      ...removalFlags("--disallow", p.record.spec?.hostAccess.map(featureName), v.allow),
      ...removalFlags("--remove-network", p.view.networks, v.networks),
    ],
    request: (v) => ({
      name: p.name,
      revision: p.meta.revision,
      spec: projectSpec(v),
      updateMask: { paths: ["description", "quota", "host_access", "network_ids"] },
    }),
  });

function Projects() {
  const usage =
    (key: "cpus" | "memoryBytes" | "storageBytes" | "ips") =>
    (p: Live<"project">): [Amount?, Amount?] => [p.view.used?.[key], p.record.spec?.quota?.[key]];
  const add = action(rpc.access.createProject, {
    ...creation("project"),
    fields: { name: nameField, ...projectFields() },
    request: (v) => ({ name: v.name, spec: projectSpec(v) }),
  });
  return (
    <List<Live<"project">>
      label="projects"
      rows={live.project.all}
      actions={[add]}
      menu={(p) => [
        editProject(p),
        action(
          rpc.access.removeProject,
          removal(p, "project", "The project's default network and its role bindings are deleted."),
        ),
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
  const [clusterAdmin, admin] = [can(rpc.access.listUsers), can(rpc.access.listRoles)];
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
