import { rpc } from "@/api/rpc";
import { live, names } from "@/api/store";
import { CertificateSource } from "@/gen/argon/v1/cluster_pb";
import { type Domain, type DomainSpec, type Route, type RouteRequest, type RouteSpec } from "@/gen/argon/v1/route_pb";
import { action, type Field, on, type Values } from "@/lib/action";
import { commaList, match } from "@/lib/parse";
import { createAction, resourceKind, updateAction } from "@/lib/resource";
import { col } from "@/ui/columns";
import { Notices } from "@/ui/display";
import { List } from "@/ui/table";

const targetSyntax = "app/NAME:PORT or machine/NAME:PORT";

const target = (spec?: RouteSpec) => spec && `${spec.app ? `app/${spec.app}` : `machine/${spec.machine}`}:${spec.port}`;

const routeFields = (spec?: RouteSpec): Record<string, Field> => ({
  to: {
    label: "Target",
    flag: "to",
    required: true,
    hint: targetSyntax,
    value: target(spec),
    suggestions: (project) => [
      ...names(live.app.in(project)).map((name) => `app/${name}:80`),
      ...names(live.machine.in(project)).map((name) => `machine/${name}:80`),
    ],
  },
  allow: {
    label: "Allowed sources",
    type: "commas",
    flag: "allow",
    placeholder: "All",
    value: spec?.allowedSources.join(),
  },
});

function routeSpec(v: Values) {
  const [app, machine, port] = match(v.to, /^(?:app\/([^:]+)|machine\/([^:]+)):(\d{1,5})$/, "target", targetSyntax);
  return { app, machine, port: Number(port), allowedSources: commaList(v.allow) };
}

/** Splits HOST[/PATH], and derives the same name as the CLI. */
function parseAddress(text: string) {
  const [given, pathPrefix = ""] = match(text, /^(?:https:\/\/)?([^/]+?)\.?(\/.*[^/])?\/*$/, "host", "HOST[/PATH]");
  const host = given.toLowerCase();
  const name = (host.replace("*", "wildcard") + pathPrefix.toLowerCase()).replace(/[^a-z0-9._-]/g, "_");
  return { name, host, pathPrefix };
}

const createRoute = () =>
  createAction("route", {
    label: "Create route",
    command: (v) => ["route", "create", v.host || "HOST"],
    fields: {
      host: { label: "Host", required: true, hint: "HOST[/PATH], such as photos.example.com" },
      ...routeFields(),
    },
    request(v) {
      const { name, ...address } = parseAddress(v.host);
      return { name, spec: { ...address, ...routeSpec(v) } };
    },
  });

const subject = ({ meta }: Route) => ({ name: meta!.name, project: meta!.project || "default" });

const editRoute = (r: Route) =>
  updateAction("route", {
    ...on(subject(r), "Edit", "route set"),
    edit: true,
    fields: routeFields(r.spec),
    request: (v) => ({
      name: r.meta!.name,
      revision: r.meta!.revision,
      spec: routeSpec(v),
      paths: ["app", "machine", "port", "allowed_sources"],
    }),
  });

const showRequests = (r: Route) =>
  action(rpc.network.readRouteLog, {
    ...on(subject(r), "Recent requests", "route logs"),
    immediate: true,
    done: ({ requests, unreachableServers }) => (
      <>
        <Notices items={unreachableServers.map((name) => `The requests to server ${name} are missing.`)} />
        <List<RouteRequest & { id: string }>
          label="requests"
          rows={requests.map((request, i) => ({ ...request, id: String(i) })).reverse()}
          columns={[
            col.time("Time", (e) => e.time, true),
            col.text("Client", (e) => e.client),
            col.text("Status", (e) => e.status, 70),
            col.text("Request", (e) => `${e.method} ${e.path}`),
          ]}
        />
      </>
    ),
  });

const routes = resourceKind("route", { command: "route", fields: routeFields, spec: routeSpec });

const sources = {
  [CertificateSource.UNSPECIFIED]: "Cluster CA",
  [CertificateSource.UPLOADED]: "Uploaded",
  [CertificateSource.ACME]: "ACME",
};

const problem = ({ status }: Route) =>
  status?.conditions.find((c) => c.message)?.message || status?.certificate?.problem;

export function Routes() {
  const { rows, error } = routes.useList(3_000);
  return (
    <List<Route>
      label="routes"
      rows={rows}
      error={error}
      empty="A route serves an app or a machine over HTTPS by host name."
      actions={[createRoute()]}
      menu={(r) => [editRoute(r), showRequests(r), routes.remove(r, "The host stops answering.")]}
      columns={[
        col.text("Address", (r) => r.spec && r.spec.host + r.spec.pathPrefix),
        col.text("Target", (r) => target(r.spec)),
        col.text("Healthy", (r) => r.status?.healthyBackends, 80),
        col.text("Certificate", (r) => r.status?.certificate?.expires && sources[r.status.certificate.source]),
        col.text("Problem", problem),
      ]}
    />
  );
}

const domainFields = (spec?: DomainSpec): Record<string, Field> => ({
  projects: { label: "Granted to projects", type: "commas", flag: "grant", value: spec?.projects.join() },
  cluster_ca: { label: "Use the cluster CA", type: "checkbox", flag: "cluster-ca", value: spec?.clusterCa },
  dns_provider: {
    label: "DNS provider",
    flag: "dns",
    options: [["", "None"], "cloudflare", "duckdns", "porkbun", "rfc2136"],
    value: spec?.dnsProvider,
    when: (v) => !v.cluster_ca,
  },
  dns_credentials: {
    label: "DNS credentials",
    type: "password",
    hint: 'JSON, such as {"api_token": "..."}',
    placeholder: spec && "Unchanged",
    when: (v) => v.dns_provider,
  },
  dns_resolvers: {
    label: "DNS resolvers",
    type: "commas",
    flag: "dns-resolver",
    value: spec?.dnsResolvers.join(),
    when: (v) => v.dns_provider,
  },
  certificate_pem: {
    label: "Certificate chain (PEM)",
    type: "list",
    value: spec?.certificatePem,
    when: (v) => !v.cluster_ca && !v.dns_provider,
  },
  key_pem: { label: "Key (PEM)", type: "list", placeholder: spec && "Unchanged", when: (v) => v.certificate_pem },
});

const fileFlags = (v: Values) => [
  ...(v.dns_credentials ? ["--dns-credentials", "credentials.json"] : []),
  ...(v.key_pem ? ["--cert", "fullchain.pem", "--key", "privkey.pem"] : []),
];

const domains = resourceKind("domain", {
  command: "domain",
  nameHint: "A DNS name, such as example.com.",
  fields: domainFields,
  createFlags: fileFlags,
  spec: (v) => ({
    projects: commaList(v.projects),
    clusterCa: !!v.cluster_ca,
    dnsProvider: v.dns_provider,
    dnsCredentials: v.dns_credentials || undefined,
    dnsResolvers: commaList(v.dns_resolvers),
    certificatePem: v.certificate_pem,
    keyPem: v.key_pem || undefined,
  }),
});

const certificates = ({ spec }: Domain) =>
  spec?.clusterCa
    ? "Cluster CA"
    : spec?.certificatePem
      ? "Uploaded"
      : spec?.dnsProvider && `ACME (${spec.dnsProvider})`;

export function Domains() {
  const { rows, error } = domains.useList(15_000);
  return (
    <List<Domain>
      label="domains"
      rows={rows}
      error={error}
      empty="A domain lets projects create routes, and selects the certificates of those routes."
      actions={[domains.create("Add domain")]}
      menu={(d) => [domains.edit(d, fileFlags), domains.remove(d, "Its routes get the default certificates.")]}
      columns={[
        col.text("Name", (d) => d.meta?.name),
        col.text("Projects", (d) => d.spec?.projects.join(", ")),
        col.text("Certificates", certificates),
        col.tags("Routes", (d) => d.status?.routes),
      ]}
    />
  );
}
