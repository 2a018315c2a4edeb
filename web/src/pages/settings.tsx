import { rpc } from "@/api/rpc";
import { clusterStatus, serverName } from "@/api/store";
import { type Notifier } from "@/gen/argon/v1/notifier_service_pb";
import { action, on, type Values } from "@/lib/action";
import { useQuery } from "@/lib/hooks";
import { commaList } from "@/lib/parse";
import { resourceKind } from "@/lib/resource";
import { DevicePools } from "@/pages/servers/devices";
import { col } from "@/ui/columns";
import { Facts, Failure, Notices, serverLink, Time } from "@/ui/display";
import { Card, Page } from "@/ui/layout";
import { Table } from "@/ui/table";

function ConsoleAddress() {
  const { settings, console: status } = clusterStatus.value?.cluster ?? {};
  const command = () => ["cluster", "set"];
  const edit = action(rpc.cluster.setCluster, {
    label: "Edit address",
    edit: true,
    command,
    fields: {
      console_name: { label: "DNS name", flag: "console-name", value: settings?.consoleName },
      console_ip: { label: "Floating IP", flag: "console-ip", value: settings?.consoleIp },
      acme_directory: {
        label: "ACME directory URL",
        flag: "acme-directory",
        value: settings?.acmeDirectory,
        hint: "Setting a URL accepts the CA's terms of service.",
      },
      acme_email: { label: "ACME contact", flag: "acme-email", value: settings?.acmeEmail },
    },
    request: (v, { changed }) => ({
      settings: {
        consoleName: v.console_name,
        consoleIp: v.console_ip,
        acmeDirectory: v.acme_directory,
        acmeEmail: v.acme_email,
      },
      updateMask: { paths: changed },
    }),
  });
  const upload = action(rpc.cluster.setConsoleCertificate, {
    label: "Install certificate",
    command,
    fields: {
      chain: { label: "Certificate chain (PEM)", type: "document", flag: "console-cert", required: true },
      key: { label: "Private key (PEM)", type: "document", flag: "console-key", required: true },
    },
    request: (v) => ({ certificatePem: v.chain, keyPem: v.key }),
  });
  return (
    <Card title="Console" actions={[edit, upload]}>
      <Notices items={[status?.ipProblem, status?.certificateProblem]} />
      <Facts
        of={{
          "DNS name": settings?.consoleName,
          "Floating IP": settings?.consoleIp,
          "Served by": serverLink(serverName(status?.serverId)),
          "Certificate issuer": status?.certificateIssuer || "Cluster CA",
          "Certificate expires": <Time at={status?.certificateExpires} />,
        }}
      />
    </Card>
  );
}

function SingleSignOn() {
  const { data, error } = useQuery(rpc.access.getIdentityProvider, {});
  const provider = data?.provider;
  const configure = action(rpc.access.setIdentityProvider, {
    label: "Configure",
    title: "Configure OpenID Connect",
    command: (v) => ["oidc", "set", ...(v.secret ? ["--client-secret-file", "FILE"] : [])],
    fields: {
      issuer: { label: "Issuer URL", flag: "issuer", required: true, value: provider?.issuer },
      id: { label: "Client ID", flag: "client-id", required: true, value: provider?.clientId },
      secret: { label: "Client secret", type: "password", placeholder: provider && "Unchanged" },
      claim: { label: "Groups claim", flag: "groups-claim", placeholder: "groups", value: provider?.groupsClaim },
      ca: { label: "CA certificates (PEM)", type: "document", flag: "ca-file", value: provider?.caPem },
    },
    request: (v) => ({
      clientSecret: v.secret,
      provider: {
        scopes: provider?.scopes,
        usernameClaim: provider?.usernameClaim,
        issuer: v.issuer,
        clientId: v.id,
        groupsClaim: v.claim,
        caPem: v.ca,
      },
    }),
  });
  const disable = action(rpc.access.setIdentityProvider, {
    label: "Disable",
    danger: "The provider's users can no longer log in.",
    command: () => ["oidc", "rm"],
    request: () => ({}),
  });
  return (
    <Card title="Identity provider" actions={[data && configure, provider && disable]}>
      <Failure error={error} />
      <Facts of={{ Issuer: provider?.issuer, "Client ID": provider?.clientId }} />
      <small>Redirect URI: {location.origin}/login/callback</small>
    </Card>
  );
}

const byEmail = (v: Values) => v.kind === "email";

const notifiers = resourceKind("notifier", {
  command: "notifier",
  createFlags: (v) => (v.secret ? ["--secret-file", "FILE"] : []),
  fields: () => ({
    kind: { label: "Type", required: true, options: ["webhook", "email"] },
    url: { label: "URL", flag: "webhook", required: true, when: (v) => !byEmail(v) },
    smtp: { label: "SMTP server", flag: "smtp", placeholder: "HOST:PORT", required: true, when: byEmail },
    from: { label: "Sender", flag: "from", required: true, when: byEmail },
    to: { label: "Recipients", flag: "to", required: true, when: byEmail },
    user: { label: "SMTP user", flag: "smtp-user", when: byEmail },
    secret: { label: "Password or bearer token", type: "password" },
  }),
  spec: (v) => ({
    webhookUrl: v.url,
    smtpServer: v.smtp,
    smtpUser: v.user,
    from: v.from,
    to: commaList(v.to),
    secret: v.secret || undefined,
  }),
});

function Notifiers() {
  const { rows, error } = notifiers.useList(15_000);
  return (
    <Card title="Notifiers" actions={[notifiers.create("Create notifier")]}>
      <Failure error={error} />
      <Table<Notifier>
        label="notifiers"
        rows={rows}
        columns={[
          col.text("Name", (n) => n.meta?.name),
          col.text("Destination", (n) => n.status?.webhook || n.spec?.to.join(", ")),
          col.text("Open incidents", (n) => n.status?.openIncidents.length),
          col.time("Last sent", (n) => n.status?.lastSent),
          col.text("Problem", (n) => n.status?.problem),
        ]}
        menu={(n) => [
          n.meta &&
            action(rpc.notifier.testNotifier, { ...on(n.meta, "Send test message", "notifier test"), immediate: true }),
          notifiers.remove(n, "Warnings are no longer sent to this destination."),
        ]}
      />
    </Card>
  );
}

export function SettingsPage() {
  return (
    <Page title="Settings">
      <ConsoleAddress />
      <SingleSignOn />
      <Notifiers />
      <DevicePools />
    </Page>
  );
}
