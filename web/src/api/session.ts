import { type DescMethod, getOption, type MessageInitShape } from "@bufbuild/protobuf";
import { batch, signal } from "@preact/signals";
import { call, sessionEnded, sessionToken, tokenKey } from "@/api/client";
import { rpc } from "@/api/rpc";
import { LoginRequestSchema, type WhoAmIResponse } from "@/gen/argon/v1/auth_service_pb";
import { AccessRole, AccessScope, type Permission, permission } from "@/gen/argon/v1/permission_pb";
import { enumName } from "@/lib/format";
import { navigate } from "@/lib/router";

const oidcKey = "argon.oidc";
const callbackPath = "/login/callback";

/** The user and the user's roles. It keeps its value after the session ends, so that the page stays mounted. */
export const identity = signal<WhoAmIResponse | undefined>(undefined);

/** A standard method that has been bound to a kind requires that kind's permission. */
const permissionOf = (method: DescMethod & { requires?: Permission }) =>
  method.requires ?? getOption(method, permission);

export const userName = () => identity.value?.user?.meta?.name ?? "";
export const hasRoles = () => Boolean(identity.value?.clusterRole || identity.value?.projects.length);
/** Reports whether the user has a cluster role. Other users get no usage figures of servers. */
export const seesCluster = () => Boolean(identity.value?.clusterRole);
export const isProjectScoped = (method: DescMethod) => permissionOf(method).scope === AccessScope.PROJECT;

/** Reports whether the user may call a method in a project, or in any project if none is given. */
export function can(method: DescMethod, project?: string): boolean {
  const me = identity.value;
  const { scope, role } = permissionOf(method);
  if (!me) return false;
  if (me.clusterRole >= role) return true;
  if (scope === AccessScope.CLUSTER || scope === AccessScope.HOST) return false;
  return me.projects.some((binding) => binding.role >= role && (!project || binding.project === project));
}

/** Names the role that a method requires. */
export function requirement(method: DescMethod): string {
  const { scope, role } = permissionOf(method);
  return `Requires the ${enumName(AccessRole, role)} role${scope === AccessScope.CLUSTER ? " for the cluster" : ""}.`;
}

export async function refreshIdentity(signal?: AbortSignal) {
  const me = await call(rpc.auth.whoAmI, {}, { signal });
  // Another user must not inherit the data and the form input on this page.
  if (identity.value && me.user?.meta?.name !== userName()) return location.reload();
  batch(() => {
    identity.value = me;
    sessionEnded.value = false;
  });
}

export async function logIn(method: MessageInitShape<typeof LoginRequestSchema>["method"]) {
  const response = await call(rpc.auth.login, { method, browser: true });
  if (response.token) {
    localStorage.setItem(tokenKey, response.token);
    await refreshIdentity();
  }
  return response;
}

export async function logOut() {
  await call(rpc.auth.logout, {});
  localStorage.removeItem(tokenKey);
  location.assign("/");
}

export async function beginOidcLogin() {
  const { url, state, verifier } = await call(rpc.auth.beginOidcLogin, { redirectUri: location.origin + callbackPath });
  sessionStorage.setItem(oidcKey, JSON.stringify({ state, verifier, returnTo: location.href }));
  location.assign(url);
}

async function finishOidcLogin(params: URLSearchParams) {
  const pending = JSON.parse(sessionStorage.getItem(oidcKey) ?? "null");
  sessionStorage.removeItem(oidcKey);
  if (!pending || pending.state !== params.get("state")) throw new Error("This login was not started in this tab.");
  const code = params.get("code");
  if (!code) throw new Error(`Identity provider: ${params.get("error_description") ?? params.get("error")}`);
  await logIn({
    case: "oidc",
    value: { code, verifier: pending.verifier, redirectUri: location.origin + callbackPath },
  });
  navigate(pending.returnTo, { replace: true });
}

/** Logs in with the credential in the URL, or resumes the stored session. */
export async function startSession() {
  addEventListener("storage", (event) => {
    if (event.key !== tokenKey) return;
    // Another tab has logged in or out. If the refresh fails, the login form stays open.
    if (event.newValue) refreshIdentity().catch(() => {});
    else location.reload();
  });
  const { pathname, hash, searchParams } = new URL(location.href);
  const link = pathname === "/login" && new URLSearchParams(hash.slice(1)).get("link");
  if (pathname.startsWith("/login")) navigate("/", { replace: true });
  if (link) await logIn({ case: "linkToken", value: link });
  else if (pathname === callbackPath) await finishOidcLogin(searchParams);
  else if (sessionToken()) await refreshIdentity();
}

export const isClusterAdmin = () => identity.value?.clusterRole === AccessRole.ADMIN;
