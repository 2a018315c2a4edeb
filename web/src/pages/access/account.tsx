import { base64Encode } from "@bufbuild/protobuf/wire";
import { useEffect, useState } from "preact/hooks";
import { call } from "@/api/client";
import { rpc } from "@/api/rpc";
import { identity, isClusterAdmin, refreshIdentity, userName } from "@/api/session";
import { type Credential, CredentialType, type RoleBinding } from "@/gen/argon/v1/access_pb";
import { type BeginTotpResponse } from "@/gen/argon/v1/auth_service_pb";
import { AccessRole } from "@/gen/argon/v1/permission_pb";
import { action, type Field, on, removal } from "@/lib/action";
import { enumName } from "@/lib/format";
import { useQuery } from "@/lib/hooks";
import { col } from "@/ui/columns";
import { Copyable, Facts, Tags } from "@/ui/display";
import { Card, Page, Tabs } from "@/ui/layout";
import { List } from "@/ui/table";
import { toastError } from "@/ui/toast";

export const bindingName = (b: RoleBinding) =>
  `${enumName(AccessRole, b.role)} of ${b.cluster ? "the cluster" : b.project}`;

const currentPassword = (user: string): Field => ({
  label: "Current password",
  type: "password",
  required: true,
  when: () => user === userName() && identity.value?.user?.status?.hasPassword,
});

export const setPassword = (user: string, pin?: string) =>
  action(rpc.auth.setPassword, {
    ...on({ name: user, pin }, "Set password", "user password"),
    description: "The user's other sessions end.",
    fields: {
      current: currentPassword(user),
      password: { label: "New password", type: "password", required: true, hint: "At least 10 characters." },
    },
    request: (v) => ({ user, password: v.password, currentPassword: v.current }),
    done: reloadAccount,
  });

export const disableTotp = (user: string, pin?: string) =>
  action(rpc.auth.setTotp, {
    ...on({ name: user, pin }, "Disable TOTP", "user totp --disable"),
    danger: "The password alone will be enough to log in.",
    fields: { current: currentPassword(user) },
    request: (v) => ({ user, currentPassword: v.current }),
    done: reloadAccount,
  });

function reloadAccount() {
  refreshIdentity().catch(toastError);
}

function TotpSecret({ set }: { set(secret: string): void }) {
  const [totp, setTotp] = useState<BeginTotpResponse>();
  useEffect(() => {
    call(rpc.auth.beginTotp, {}).then((r) => {
      setTotp(r);
      set(r.secret);
    }, toastError);
  }, []);
  return (
    totp && (
      <>
        <img width={180} alt="QR code" src={`data:image/png;base64,${base64Encode(totp.qrPng)}`} />
        <Copyable text={totp.secret} />
      </>
    )
  );
}

const enableTotp = () =>
  action(rpc.auth.setTotp, {
    label: "Enable TOTP",
    fields: {
      secret: { label: "Scan with an authenticator app", render: (_, set) => <TotpSecret set={set} /> },
      code: { label: "Authenticator code", required: true },
      current: currentPassword(userName()),
    },
    command: () => ["user", "totp"],
    request: (v) => ({ secret: v.secret, code: v.code, currentPassword: v.current }),
    done: reloadAccount,
  });

const createToken = () =>
  action(rpc.auth.createApiToken, {
    label: "Create API token",
    fields: {
      description: { label: "Description", flag: "description" },
      ttl: {
        label: "Lifetime",
        flag: "ttl",
        required: true,
        value: "720h",
        options: [
          ["24h", "1 day"],
          ["720h", "30 days"],
          ["8760h", "1 year"],
        ],
      },
      user: { label: "User", flag: "user", placeholder: userName(), when: isClusterAdmin },
    },
    command: () => ["api-token", "create"],
    request: (v) => ({ user: v.user, description: v.description, ttl: { seconds: BigInt(3600 * parseInt(v.ttl)) } }),
    done: ({ token }) => (
      <>
        <p>Copy the token now. It is shown only once.</p>
        <Copyable text={token} />
      </>
    ),
  });

export function Credentials({ type, user }: { type: CredentialType; user?: string }) {
  const { data, error } = useQuery(rpc.auth.listCredentials, { type, user });
  const tokens = type === CredentialType.API_TOKEN;
  return (
    <List<Credential>
      label={tokens ? "API tokens" : "sessions"}
      rows={data?.credentials}
      error={error}
      actions={[tokens && createToken()]}
      menu={(c) => [
        c.meta &&
          action(
            rpc.auth.removeCredential,
            removal(c.meta, tokens ? "api-token" : "session", "Its clients lose access immediately."),
          ),
      ]}
      columns={[
        col.text("ID", (c) => c.meta?.name, 230),
        col.text("User", (c) => c.user),
        col.text("Description", (c) =>
          c.meta?.id === identity.value?.credential?.meta?.id ? "This session" : c.description,
        ),
        col.text("Source", (c) => c.sourceAddress),
        col.time("Created", (c) => c.meta?.created),
        col.time("Expires", (c) => c.expires),
      ]}
    />
  );
}

export function AccountPage() {
  const me = identity.value?.user?.status;
  const name = userName();
  return (
    <Page
      title="Account"
      actions={[!me?.oidc && setPassword(name), me?.hasPassword && (me.totpEnabled ? disableTotp(name) : enableTotp())]}
    >
      <Card title={name}>
        <Facts
          of={{
            Roles: <Tags items={me?.roles.map(bindingName) ?? []} />,
            Groups: me?.groups.join(", "),
            "Second factor": me?.totpEnabled && "TOTP",
            "Identity provider": me?.oidc?.issuer,
          }}
        />
      </Card>
      <Tabs
        base="/account"
        tabs={{
          Sessions: <Credentials type={CredentialType.SESSION} user={name} />,
          "API tokens": <Credentials type={CredentialType.API_TOKEN} user={name} />,
        }}
      />
    </Page>
  );
}
