// These tests run the actions that no other test runs. Each creates its own objects.

import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { readFileSync, truncateSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { createServer as createTlsServer, type Server } from "node:https";
import { type AddressInfo } from "node:net";
import { expect, type Page } from "@playwright/test";
import {
  argon,
  attempt,
  button,
  dev,
  downloaded,
  expectState,
  fact,
  link,
  logInAsAdmin,
  openMenu,
  password,
  perform,
  performOn,
  row,
  setting,
  specOf,
  submit,
  test,
} from "./fixtures";

test.beforeEach(({ page }) => logInAsAdmin(page));

const scratch = (name: string) => `${setting("TARGET")}/${name}`;

async function openMachine(page: Page, name: string, ...flags: string[]) {
  if (!argon("image", "ls").includes("tiny")) argon("image", "import", "tiny", setting("IMAGE"));
  argon("machine", "create", name, "--image", "tiny", "--memory", "128MiB", "--stop-timeout", "1s", ...flags);
  await page.goto(`/machines/default/${name}`);
}

/** Starts an action that has no dialog, and waits until the server has accepted it. */
async function click(page: Page, label: string, menu?: string) {
  if (menu) await openMenu(button(page, menu));
  await button(page, label).click();
  await expect(page.getByText(`Accepted. ${label}`).last()).toBeVisible();
}

/** Serves the guest's image to the cluster, and counts the requests. */
async function serve() {
  const served = { requests: 0, url: "" };
  const server = createServer((request, response) => {
    served.requests++;
    response.end(request.method === "GET" ? readFileSync(setting("IMAGE")) : "");
  });
  await once(server.listen(0, setting("CLIENT_ADDRESS")).unref(), "listening");
  return Object.assign(served, {
    url: `http://${setting("CLIENT_ADDRESS")}:${(server.address() as AddressInfo).port}`,
  });
}

test("the power states and the checkpoints of a machine", async ({ page }) => {
  await openMachine(page, "power", "--stopped");
  await click(page, "Start");
  await expectState(page, "running");
  await click(page, "Pause", "More actions");
  await click(page, "Unpause");
  await expectState(page, "running");
  await performOn(page, "", "Reset");
  await link(page, "Checkpoints").click();
  await perform(page, "Take checkpoint", { Name: "before" });
  await expect(row(page, "before")).toContainText("ready");
  await performOn(page, "before", "Clone", { Name: "twin" });
  argon("machine", "rm", "twin", "--force", "--yes");
  await performOn(page, "", "Suspend");
  await expectState(page, "suspended");
  await click(page, "Resume");
  await expectState(page, "running");
  await perform(page, "Restart", { "Power off immediately": "on" });
  await perform(page, "Stop", { "Power off immediately": "on" });
  await expectState(page, "stopped");
  await performOn(page, "before", "Restore");
  await expectState(page, "running");
  await performOn(page, "before", "Remove");
  await expect(row(page, "before")).toHaveCount(0);
  await performOn(page, "", "Remove", { "Power off immediately": "on" });
  await expect(page).toHaveURL("/machines");
});

test("a machine is changed, exported and imported", async ({ page }) => {
  await openMachine(page, "old", "--stopped");
  await performOn(page, "", "Rename", { Name: "new" });
  await expect(page).toHaveURL("/machines/default/new");
  await performOn(page, "", "Set cloud-init data", { User: "ann" });
  await perform(page, "Edit", {
    Firmware: "uefi",
    "Failover policy": "stay",
    "Boot from": "cd",
    "Published ports": [{ "Port on the servers": "2222", "Port in the workload": "22" }],
  });
  expect(specOf("machine", "new")).toMatch(/(?=.*uefi)(?=.*stay)(?=.*2222)(?=.*boot: cd)/s);
  await perform(page, "Edit", { Firmware: "bios" });
  await link(page, "Snapshots").click();
  await perform(page, "Take snapshot", { Name: "first" });
  await openMenu(button(page, "Actions for first"));
  await perform(page, "Roll back");
  await performOn(page, "first", "Remove");
  await link(page, "Disks").click();
  argon("volume", "create", "spare", "--size", "16MiB");
  await perform(page, "Attach volume", { Volume: "spare" });
  await performOn(page, "spare", "Detach");
  execFileSync("xorrisofs", ["-quiet", "-o", scratch("cd.iso"), "public"]);
  argon("image", "import", "cd", scratch("cd.iso"));
  await perform(page, "Insert CD", { "ISO image": "cd" });
  await openMenu(page.getByRole("button", { name: /^Actions for .*cd/ }));
  await perform(page, "Eject");
  await performOn(page, "", "Convert to template");
  await perform(page, "Clone", { Name: "child" });
  await performOn(page, "", "Convert to machine");

  const ova = await downloaded(page, () => performOn(page, "", "Export"));
  await page.goto("/machines");
  await perform(page, "Import machine", { Name: "from-ova", Files: ova });
  await expect(fact(page, "Memory")).toHaveText("128 MiB");
  writeFileSync(
    scratch("100.conf"),
    "cores: 2\nmemory: 192\nscsi0: local:vm-100-disk-0,size=1G\nnet0: virtio=BC:24:11:00:00:01,bridge=vmbr0\n",
  );
  await page.goto("/machines");
  await perform(page, "Import machine", { Name: "from-pve", Files: [scratch("100.conf"), setting("IMAGE")] });
  await page.goto("/machines/default/from-pve");
  await expect(fact(page, "Memory")).toHaveText("192 MiB");
  await expect(fact(page, "Addresses")).toBeVisible();
  expect(argon("machine", "network", "ls", "from-pve")).toContain("bc:24:11:00:00:01");
  await page.goto("/machines");
  await attempt(page, "Import machine", { Name: "from-pve", Files: setting("IMAGE") });
  await expect(page.locator("dialog [role=alert]")).toContainText("already exists");
});

test("images and machines come from URLs, and a notifier sends a test", async ({ page }) => {
  const web = await serve();
  await page.goto("/settings");
  await perform(page, "Edit", { "Private hosts for imports": setting("CLIENT_ADDRESS"), "Replica grace": "1h" });
  await expect(fact(page, "Replica grace")).toHaveText("1h");
  await page.goto("/storage/images");
  const sha256 = createHash("sha256")
    .update(readFileSync(setting("IMAGE")))
    .digest("hex");
  await perform(page, "Import from URL", { Name: "fetched", URL: `${web.url}/disk.img`, "SHA-256": sha256 });
  await page.goto("/machines/new");
  await submit(page, { Name: "by-url", Image: `${web.url}/disk.img`, Stopped: "on" });
  await expectState(page, "stopped");
  await page.goto("/storage/images");
  await performOn(page, "fetched", "Remove", { "First flatten the volumes that are based on the image": "on" });
  await perform(page, "Prune images");
  await page.goto("/settings/notifiers");
  await perform(page, "Create notifier", { Name: "hook", URL: web.url });
  const before = web.requests;
  await click(page, "Send test message", "Actions for hook");
  expect(web.requests).toBeGreaterThan(before);
  await performOn(page, "hook", "Remove");
});

test("a volume is imported, cloned and exported", async ({ page }) => {
  await page.goto("/storage");
  await perform(page, "Import volume", { Name: "imported", "Disk image": setting("IMAGE") });
  await performOn(page, "imported", "Trust");
  await performOn(page, "imported", "Clone", { Name: "linked", "Linked clone": "on" });
  await performOn(page, "linked", "Flatten");
  await click(page, "Scrub", "Actions for imported");
  await performOn(page, "imported", "Rename", { Name: "renamed" });
  const exported = await downloaded(page, () => performOn(page, "renamed", "Export"));
  execFileSync("qemu-img", ["compare", exported, setting("IMAGE")]);
});

test("apps, buses and shares", async ({ page }) => {
  argon("image", "import", "busybox", setting("BUSYBOX"), "--format", "app");
  await page.goto("/storage/images");
  await perform(page, "Pull image", { Reference: "busybox" });
  await page.goto("/apps/secrets");
  await perform(page, "Create secret", { Name: "key", Value: "één" });
  await page.goto("/apps");
  await perform(page, "Create bus", { Size: "256MiB" });
  await perform(page, "Run app", {
    Name: "db",
    Image: "busybox",
    Arguments: "sleep\n3600",
    "Stop timeout": "1s",
    Volumes: [{ Name: "db-data", Path: "/data", Size: "32MiB" }],
    Secrets: [{ Secret: "key", Variable: "KEY" }],
  });
  await expectState(page, "running");
  await expect(fact(page, "Volumes").first().getByRole("link")).toContainText("db-data");
  expect(argon("app", "exec", "db", "--", "/busybox", "env")).toContain("KEY=één");
  await performOn(page, "", "Restart");
  await performOn(page, "", "Stop");
  await click(page, "Start", "More actions");
  await performOn(page, "", "Remove");
  await page.goto("/storage/shares");
  await perform(page, "Create share", { Name: "files", Size: "512MiB" });
  await expect(row(page, "files")).toContainText("running");
  await link(page, "files").click();
  await link(page, "Snapshots").click();
  await perform(page, "Take snapshot", { Name: "monday" });
  await performOn(page, "monday", "Remove");
  await expect(row(page, "monday")).toHaveCount(0);
  await attempt(page, "Remove");
  await submit(page, { "Destroy this data": "on" });
  await expect(page).toHaveURL("/storage/shares");
});

test("credentials are issued and revoked", async ({ page }) => {
  argon("user", "create", "ann", "--no-password");
  argon("role", "grant", "viewer", "--user", "ann", "--project", "default");
  argon("client", "create", "laptop", "--user", "ann", scratch("certs"));
  await page.goto("/access/certificates");
  await performOn(page, "laptop", "Revoke");
  await expect(row(page, "laptop")).toContainText("revoked");
  await link(page, "API tokens").click();
  await perform(page, "Create API token", { Description: "script" });
  await row(page, "script").getByRole("button").click();
  await perform(page, "Remove");
  await link(page, "Roles").click();
  await performOn(page, "ann", "Revoke");
  await link(page, "Users").click();
  await performOn(page, "ann", "Set password", { "New password": password });
  await performOn(page, "ann", "Remove");
});

test("servers, disks and join tokens", async ({ page }) => {
  await page.goto("/servers");
  expect(await perform(page, "Add server")).toContain("new server");
  await performOn(page, "s3", "Drain", { "Allow downtime": "on" });
  await expect(row(page, "s3")).toContainText("drained");
  await click(page, "Activate", "Actions for s3");
  await performOn(page, "s3", "Edit roles", { compute: "" });
  await page.reload(); // The next form must not start from the former roles.
  await performOn(page, "s3", "Edit roles", { compute: "on" });
  await link(page, "Join tokens").click();
  await openMenu(page.getByRole("group", { name: "join tokens" }).locator("tbody button").last());
  await perform(page, "Remove");
  await link(page, "Rebalancing").click();
  await perform(page, "Rebalance now");
  writeFileSync(scratch("disk"), "");
  truncateSync(scratch("disk"), 1 << 30);
  const device = execFileSync("losetup", ["--find", "--show", scratch("disk")], { encoding: "utf8" }).trim();
  try {
    await page.goto("/servers/all/s3/disks");
    await perform(page, "Add disk", { "Device or directory": device });
    await performOn(page, "d1", "Edit", { Class: "ssd" });
    await performOn(page, "d1", "Remove");
    await expect(row(page, "d1")).toHaveCount(0);
  } finally {
    execFileSync("losetup", ["--detach", device]);
  }
});

test("a task is inspected and canceled", async ({ page }) => {
  writeFileSync(scratch("large.raw"), "start");
  truncateSync(scratch("large.raw"), 1 << 30);
  await page.route("**/WriteUpload", () => {}); // The upload stalls.
  await page.goto("/storage/images");
  await perform(page, "Upload image", { Name: "large", Type: "raw", File: scratch("large.raw") });
  const menu = page.getByRole("button", { name: /^Actions for .*large/ });
  await menu.click();
  await button(page, "Show details").click();
  await expect(page.locator("dialog")).toContainText("Started by");
  await button(page, "Close").click();
  await menu.click();
  await perform(page, "Cancel task");
  await expect(page.getByRole("progressbar")).toHaveCount(0);
});

test("a certificate is installed, and an identity provider is configured", async ({ page, baseURL }) => {
  const [key, cert, address] = [scratch("key.pem"), scratch("cert.pem"), setting("CLIENT_ADDRESS")];
  const names = `subjectAltName=IP:${new URL(baseURL!).hostname},IP:${address}`;
  const options = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=issuer".split(" ");
  execFileSync("openssl", [...options, "-addext", names, "-keyout", key, "-out", cert], { stdio: "pipe" });
  const pem = { key: readFileSync(key, "utf8"), cert: readFileSync(cert, "utf8") };
  const issuer = () => `https://${address}:${(provider.address() as AddressInfo).port}`;
  const provider: Server = createTlsServer(pem, (_, response) =>
    response.end(
      JSON.stringify({
        issuer: issuer(),
        authorization_endpoint: issuer(),
        token_endpoint: issuer(),
        jwks_uri: issuer(),
      }),
    ),
  );
  await once(provider.listen(0, address).unref(), "listening");
  await page.goto("/settings");
  expect(
    readFileSync(await downloaded(page, () => button(page, "Download the cluster's CA").click()), "utf8"),
  ).toContain("BEGIN CERT");
  await perform(page, "Configure", { "Issuer URL": issuer(), "Client ID": "argon", "CA certificates (PEM)": pem.cert });
  await expect(fact(page, "Issuer")).toHaveText(issuer());
  await perform(page, "Disable");
  await perform(page, "Install certificate", { "Certificate chain (PEM)": pem.cert, "Private key (PEM)": pem.key });
  await expect(fact(page, "Certificate issuer")).toContainText("issuer");
});

test("a live migration is canceled", async ({ page }) => {
  argon("cluster", "set", "--lease", "60s"); // The paused target must stay eligible.
  const { leaderId, cluster, servers } = JSON.parse(argon("status", "-o", "json"));
  const metas = (servers as { server: { meta: { id: string; name: string } } }[]).map(({ server }) => server.meta);
  const target = metas.find(
    ({ id, name }) => name !== "s1" && id !== leaderId && id !== cluster.console.serverId,
  )!.name;
  await openMachine(page, "staying", "--on", "s1");
  await expectState(page, "running");
  dev("pause", target);
  argon("machine", "migrate", "staying", "--to", target, "--no-wait");
  await click(page, "Cancel migration");
  dev("resume", target);
  await expectState(page, "running");
  await expect(fact(page, "Server")).toHaveText("s1");
  argon("machine", "rm", "staying", "--force", "--yes");
  argon("cluster", "set", "--lease", "3s");
});

test("a stale replica is promoted", async ({ page }) => {
  for (const server of ["s2", "s3"]) argon("server", "set", server, "--label", "holds=stale");
  await openMachine(page, "stale", "--only-on", "holds=stale", "--replicas", "2", "--on", "s1");
  await page.goto("/volumes/default/stale");
  await expectState(page, "healthy");
  dev("kill", "s2");
  await expectState(page, "degraded");
  await expect(async () => argon("machine", "restart", "stale", "--force")).toPass();
  await expect(row(page, "s2")).toContainText("out of sync");
  argon("machine", "stop", "stale", "--force");
  dev("kill", "s3");
  dev("start", "s2");
  await expectState(page, "unavailable");
  await perform(page, "Promote a stale replica", { Server: "s2", "Accept the loss of data": "on" });
  await expectState(page, "degraded");
  dev("start", "s3");
  await expectState(page, "healthy");
});

test("maintenance of the cluster", async ({ page }) => {
  await page.goto("/settings/maintenance");
  expect(await perform(page, "Check the cluster")).toContain("No problem");
  await perform(page, "Rotate the secret key");
  execFileSync("tar", ["tzf", await downloaded(page, () => perform(page, "Download support bundle"))]);
  expect(readFileSync(await downloaded(page, () => perform(page, "Download catalog backup"))).length).toBeGreaterThan(
    1000,
  );
  await perform(page, "Shut down cluster");
  await perform(page, "Cancel shutdown");
  await perform(page, "Pause failover");
  await expect(fact(page, "Failover")).toHaveText("Paused");
  await perform(page, "Resume failover");
  await perform(page, "Rotate the CA");
});

test("a lost server is confirmed to be off, and removed", async ({ page }) => {
  await page.goto("/settings");
  const victim = (await fact(page, "Served by").innerText()) === "s3" ? "s2" : "s3";
  dev("kill", victim);
  await page.goto(`/servers/all/${victim}`);
  await expectState(page, "down");
  await perform(page, "Confirm that it is off");
  await perform(page, "Remove", { "The server is permanently lost": "on" });
  await expect(row(page, victim)).toHaveCount(0);
});
