import { useEffect, useErrorBoundary, useState } from "preact/hooks";
import { errorText } from "@/api/client";
import { rpc } from "@/api/rpc";
import { can, hasRoles, logOut, userName } from "@/api/session";
import { clusterStatus, connection, live, names, syncCount, watchCluster } from "@/api/store";
import { type Server, VoterRole } from "@/gen/argon/v1/server_pb";
import { preference, useAbortable } from "@/lib/hooks";
import { type Case, kindOf, plural } from "@/lib/kind";
import { currentPath, currentProject, href, navigate } from "@/lib/router";
import { AccountPage } from "@/pages/access/account";
import { AccessPage } from "@/pages/access/page";
import { AppPage } from "@/pages/apps/detail";
import { AppsPage } from "@/pages/apps/list";
import { BackupsPage } from "@/pages/backups/page";
import { standardKinds } from "@/pages/kinds";
import { CreateMachinePage } from "@/pages/machines/create";
import { MachinePage } from "@/pages/machines/detail";
import { MachinesPage } from "@/pages/machines/list";
import { NetworksPage } from "@/pages/networks/page";
import { OverviewPage } from "@/pages/overview/page";
import { type Kind, ResourcePage } from "@/pages/resource";
import { ServerPage } from "@/pages/servers/detail";
import { ServersPage } from "@/pages/servers/list";
import { SettingsPage } from "@/pages/settings";
import { StoragePage } from "@/pages/storage/page";
import { VolumePage } from "@/pages/storage/volumes";
import { runningTasks, TasksPage } from "@/pages/tasks";
import { Failure, Select } from "@/ui/display";
import { Icon, type IconName } from "@/ui/icon";
import { Empty, NotFound, Page } from "@/ui/layout";
import { toastError } from "@/ui/toast";
import logo from "./logo.svg";

const themes = ["system", "light", "dark"];
const theme = preference("theme", "system");
theme.subscribe((name) => (document.documentElement.dataset.theme = name));

const kindAt = (section: string) =>
  Object.values(standardKinds).find(({ field }) => plural(kindOf(field).name) === section) as Kind<Case> | undefined;

function route(path: string) {
  const [section, scope, name] = path.split("/").slice(1);
  if (section === "account") return <AccountPage />;
  if (!hasRoles())
    return (
      <Page title="No access yet">
        <Empty>{userName()} has no role. Ask an administrator to grant one.</Empty>
      </Page>
    );
  if (!syncCount.value) return <Empty>Loading…</Empty>;
  const object = { key: `${section}/${scope}/${name}`, project: scope, name: decodeURIComponent(name ?? "") };
  const kind = name && kindAt(section);
  if (kind) return <ResourcePage kind={kind} {...object} />;
  switch (section) {
    case "":
      return <OverviewPage />;
    case "machines":
      return name ? <MachinePage {...object} /> : scope === "new" ? <CreateMachinePage /> : <MachinesPage />;
    case "apps":
      return name ? <AppPage {...object} /> : <AppsPage />;
    case "volumes":
      return <VolumePage {...object} />;
    case "storage":
      return <StoragePage />;
    case "networks":
      return <NetworksPage />;
    case "backups":
      return <BackupsPage />;
    case "servers":
      return name ? <ServerPage {...object} /> : <ServersPage />;
    case "tasks":
      return <TasksPage />;
    case "access":
      return <AccessPage />;
    case "settings":
      return <SettingsPage />;
    default:
      return <NotFound what="This page" />;
  }
}

function currentSection() {
  const section = currentPath.value.split("/")[1];
  return kindAt(section)?.list.split("/")[1] ?? (section === "volumes" ? "storage" : section || "overview");
}

function Content() {
  const [error, reset] = useErrorBoundary((error) => console.error(error));
  useEffect(reset, [currentPath.value]);
  return error ? <Failure error={`Cannot show this page: ${errorText(error)}`} /> : route(currentPath.value);
}

function NavLink({ to, label, total }: { to: IconName; label: string; total?: number }) {
  return (
    <a href={href(to === "overview" ? "/" : `/${to}`)} aria-current={currentSection() === to && "page"}>
      <Icon name={to} />
      {label}
      {!!total && <small class="end">{total.toLocaleString("en")}</small>}
    </a>
  );
}

function switchProject(project: string) {
  const showsObject = currentPath.value.split("/").length > 3;
  navigate(href(showsObject ? `/${currentSection()}` : currentPath.value, project));
}

function Sidebar() {
  const [open, setOpen] = useState(false);
  useEffect(() => setOpen(false), [currentPath.value]);
  return (
    <header class={open ? "sidebar open" : "sidebar"}>
      <div class="brand">
        <img src={logo} alt="Argon" />
        <strong>{clusterStatus.value?.cluster?.name ?? "Argon"}</strong>
        {hasRoles() && (
          <small class={`end dot ${connection.value === "live" ? "good" : "warn"}`}>
            {connection.value === "live" ? "Live" : "Offline"}
          </small>
        )}
        <button class="quiet" aria-label="Menu" aria-expanded={open} onClick={() => setOpen(!open)}>
          <Icon name="menu" />
        </button>
      </div>
      <nav aria-label="Main">
        <Select
          label="Current project"
          value={currentProject.value}
          options={[["", "All projects"], ...names(live.project.all)]}
          onChange={switchProject}
        />
        <NavLink to="overview" label="Overview" />
        <NavLink to="machines" label="Machines" total={live.machine.visible.length} />
        <NavLink to="apps" label="Apps" total={live.app.visible.length} />
        <NavLink to="storage" label="Storage" />
        <NavLink to="networks" label="Networks" />
        <NavLink to="backups" label="Backups" />
        <hr />
        <NavLink to="servers" label="Servers" total={live.server.all.length} />
        <NavLink to="tasks" label="Tasks" total={runningTasks().length} />
        <NavLink to="access" label="Access" />
        {can(rpc.cluster.setCluster) && <NavLink to="settings" label="Settings" />}
        <hr class="bottom" />
        <NavLink to="account" label={userName()} />
        <button onClick={() => (theme.value = themes[(themes.indexOf(theme.value) + 1) % themes.length])}>
          <Icon name="theme" />
          Theme: {theme.value}
        </button>
        <button onClick={() => logOut().catch(toastError)}>
          <Icon name="logout" />
          Log out
        </button>
      </nav>
    </header>
  );
}

function focusSearch(event: KeyboardEvent) {
  if (event.key !== "/" || (event.target as Element).closest("input, textarea, select, canvas")) return;
  event.preventDefault();
  document.querySelector<HTMLElement>("input[type=search]")?.focus();
}

/** Offers the other servers, because the one that serves this page may be lost. Each needs its own login. */
function Disconnected() {
  const originOf = ({ address, apiPort }: Server) =>
    `https://${address.includes(":") ? `[${address}]` : address}:${apiPort}`;
  const others = live.server.all.filter(
    (s) =>
      s.record.voterRole === VoterRole.VOTER &&
      URL.canParse(originOf(s.record)) &&
      originOf(s.record) !== location.origin,
  );
  return (
    <p class="notice warn banner" role="alert">
      Disconnected from the cluster. This page may be out of date. Reconnecting…
      {others.length > 0 && " If this server is down, log in to another:"}
      {others.map((s) => (
        <>
          {" "}
          <a href={originOf(s.record)}>{s.name}</a>
        </>
      ))}
    </p>
  );
}

export function Shell() {
  useAbortable(watchCluster, []);
  useAbortable((signal) => addEventListener("keydown", focusSearch, { signal }), []);
  return (
    <div class="shell">
      <a class="skip" href="#content">
        Skip to content
      </a>
      <Sidebar />
      <main id="content" class="stack" tabIndex={-1}>
        {connection.value === "disconnected" && hasRoles() && <Disconnected />}
        <Content />
      </main>
    </div>
  );
}
