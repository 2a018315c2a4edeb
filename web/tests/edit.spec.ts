import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import { type DescMessage, getOption } from "@bufbuild/protobuf";
import { expect, type Page } from "@playwright/test";
import { rpc } from "../src/api/rpc";
import { SettingsSchema } from "../src/gen/argon/v1/cluster_pb";
import { Audience, permission } from "../src/gen/argon/v1/permission_pb";
import { ResourceSchema } from "../src/gen/argon/v1/resource_service_pb";
import * as rules from "../src/gen/argon/v1/rules_pb";
import {
  argon,
  attempt,
  button,
  fact,
  fill,
  type Input,
  inspect,
  link,
  logInAsAdmin,
  openMenu,
  perform,
  performOn,
  review,
  row,
  setting,
  specOf,
  submit,
  test,
} from "./fixtures";

/** The methods for users that the console does not call, with the reason. */
const notInConsole = {
  "The watch stream or another method has the same data": `apply.watchDocuments backup.watchBackupJob checkpoint.getCheckpoint
    checkpoint.listCheckpoints event.watchEvents machine.screenshot resource.watchResources server.diagnose server.getServer
    server.listServers snapshot.getSnapshot snapshot.listSnapshots task.listTasks`,
  "A program on the client takes part": `auth.createLoginLink cluster.issueClientCertificate machine.quiesceMachine
    server.findRoute volume.connectVolume`,
};

test("every method for users can be reached", () => {
  const files = readdirSync("src", { recursive: true, encoding: "utf8" }).filter((name) =>
    /^(?!gen\/).*\.tsx?$/.test(name),
  );
  const source = files.map((name) => readFileSync(`src/${name}`, "utf8")).join();
  const unused = Object.entries(rpc).flatMap(([service, methods]) =>
    Object.entries(methods)
      .filter(([, method]) => getOption(method, permission).audience === Audience.USERS)
      .map(([name]) => `${service}.${name}`)
      .filter((name) => !new RegExp(`rpc\\.${name}\\b`).test(source)),
  );
  expect(unused.sort()).toEqual(Object.values(notInConsole).join(" ").split(/\s+/).sort());
});

const documents = `
{kind: network, name: lan, spec: {bridged: {bridge: br0, subnets: [10.90.0.0/24], range: 10.90.0.64-10.90.0.99}}}
{kind: network, name: lab, spec: {overlay: {}}}
{kind: project, name: shop}
{kind: group, name: ops}
{kind: user, name: ann@example.com, spec: {groups: [ops]}}
{kind: device-pool, name: gpu, spec: {pciIds: ["10de:2204"]}}
{kind: registry, name: "registry.example.com:5000", spec: {username: a, password: b, skipCheck: true}}
{kind: secret, name: key, value: secret}
{kind: volume, name: data, spec: {sizeBytes: 16MiB, replicas: 1}}
{kind: external-share, name: nas, spec: {nfs: "192.0.2.9:/media"}}
{kind: machine, name: vm, spec: {image: tiny, replicas: 1, stopped: true, networks: [{networkId: lan}, {networkId: lab}]}}
{kind: machine, name: box, spec: {image: root, replicas: 1, stopped: true, container: {system: true}}}
{kind: app, name: web, spec: {template: {container: {imageId: busybox, arguments: [sh, -c, "trap exit TERM\\nwhile sleep 1; do :; done", ""], secrets: [{name: key, variable: KEY}]}}}}
{kind: app, name: cron, spec: {job: {schedule: "@yearly"}, template: {container: {imageId: busybox}}}}
{kind: firewall, name: rule, spec: {networkId: lab, action: allow}}
{kind: floating-ip, name: ip, spec: {networkId: lan, ips: [10.90.0.201], to: {machineId: vm, ports: [{port: 80}]}}}
{kind: domain, name: example.com}
{kind: route, name: www, spec: {host: www.example.com, app: web, port: 80}}
{kind: notifier, name: hook, spec: {webhookUrl: "https://192.0.2.9/hook"}}
{kind: backup-policy, name: daily, spec: {target: local, schedule: "@yearly"}}`;

test.beforeAll(() => {
  if (argon("image", "ls").includes("tiny")) return; // Playwright repeats this hook after a failure.
  argon("image", "import", "tiny", setting("IMAGE"));
  argon("image", "import", "busybox", setting("BUSYBOX"), "--format", "app");
  argon("image", "import", "root", setting("ROOT_ARCHIVE"), "--format", "root-disk");
  argon("share", "create", "files", "--size", "512MiB", "--replicas", "1", "--no-wait");
  argon("backup", "target", "add", "local", setting("TARGET"), "--save-key", `${setting("TARGET")}.key`);
  const input = documents.trim().replaceAll("\n", "\n---\n");
  execFileSync(setting("BINARY"), ["--dir", setting("SERVER_DIR"), "apply", "-f", "-", "--no-wait"], { input });
});

test.beforeEach(({ page }) => logInAsAdmin(page));

/** The pages of each kind's resources, each with input that shows further fields. */
const samples: Record<string, Record<string, Input[]>> = {
  network: { "/networks/default/lan": [], "/networks/default/lab": [] },
  project: { "/projects/all/shop": [] },
  group: { "/groups/all/ops": [] },
  user: { "/users/all/ann%40example.com": [] },
  devicePool: { "/device-pools/all/gpu": [] },
  registry: { "/registries/default/registry.example.com%3A5000": [] },
  secret: { "/secrets/default/key": [] },
  image: { "/images/default/tiny": [] },
  volume: { "/volumes/default/data": [] },
  share: { "/shares/default/files": [] },
  externalShare: {
    "/external-shares/all/nas": [
      { "NFS export": "" },
      { "SMB share": "//a/b", "User name": "a" },
      { "SMB share": "", "Host path": "/a" },
    ],
  },
  machine: { "/machines/default/vm": [], "/machines/default/box": [] },
  app: { "/apps/default/web": [], "/apps/default/cron": [] },
  firewallRule: { "/firewall-rules/default/rule": [] },
  floatingIp: { "/floating-ips/default/ip": [] },
  domain: { "/domains/all/example.com": [{ "Certificate chain (PEM)": "a" }, { "DNS provider": "rfc2136" }] },
  route: { "/routes/default/www": [{ App: "" }] },
  notifier: { "/notifiers/all/hook": [{ Type: "email" }] },
  backupTarget: { "/backup-targets/all/local": [{ URL: "s3://a" }, { URL: "sftp://a" }] },
  backupPolicy: { "/backup-policies/all/daily": [] },
};

/** The cluster sets these fields of the apps that it manages, and they do not apply to other workloads. */
const managed = /^template\.container\.(bus|export|serverMount|system|ownNetworkConfig)|^container\.imageId$/;

/** Returns the paths of the fields that an update can change. It shares no code with the console. */
function mutablePaths(message: DescMessage, prefix = ""): string[] {
  return message.fields.flatMap((f) => {
    const path = prefix + f.jsonName;
    const excluded = [
      rules.immutable,
      rules.create_only,
      rules.output_only,
      rules.input_only,
      ...(prefix ? [rules.vm_only] : []),
    ];
    if (excluded.some((option) => getOption(f, option)) || managed.test(path)) return [];
    return f.message?.typeName.startsWith("argon.") ? mutablePaths(f.message, `${path}.`) : path;
  });
}

/** Returns the paths of the controls in the open form. It first adds a row to every list. */
async function controlPaths(page: Page) {
  await page.locator("dialog form").waitFor();
  for (const add of await page.locator("dialog fieldset:not(:has(.entry)) > .add").elementHandles())
    await add.dispatchEvent("click");
  const pathOf = (e?: Element | null): string =>
    e ? [pathOf(e.parentElement!.closest("[data-field]")), e.getAttribute("data-field")].filter(Boolean).join(".") : "";
  return page.evaluate<string[]>(
    `{ const pathOf = ${pathOf}; [...document.querySelectorAll("dialog [data-field]")].map(pathOf) }`,
  );
}

const specSchema = (kind: string) =>
  ResourceSchema.fields.find((f) => f.localName === kind)!.message!.field.spec.message!;

test("every mutable field of every kind has a control", async ({ page }) => {
  const found: Record<string, string[]> = { store: [] };
  for (const [kind, pages] of Object.entries(samples)) {
    found[kind] = [];
    for (const [path, inputs] of Object.entries(pages)) {
      await page.goto(path);
      await button(page, "Edit").click();
      for (const input of [{}, ...inputs]) {
        await fill(page, input);
        found[kind].push(...(await controlPaths(page)));
      }
    }
  }
  // A store needs Ceph, so its forms for a creation stand in for that of an edit.
  for (const label of ["Connect to Ceph", "Create Ceph store"]) {
    await page.goto("/storage/stores");
    await button(page, label).click();
    found.store.push(...(await controlPaths(page)));
  }
  for (const { localName: kind } of ResourceSchema.fields)
    expect
      .soft(
        mutablePaths(specSchema(kind)).filter((path) => !found[kind]?.includes(path)),
        kind,
      )
      .toEqual([]);
  await page.goto("/settings");
  await button(page, "Edit").click();
  expect(await controlPaths(page)).toEqual(expect.arrayContaining(mutablePaths(SettingsSchema)));
});

test("every kind has a page, a YAML view, and a form that changes only what the user changes", async ({ page }) => {
  for (const path of Object.values(samples).flatMap(Object.keys)) {
    await page.goto(path);
    await expect(page.getByRole("heading", { name: "Used by" })).toBeVisible();
    await inspect(page, path.replaceAll("/", "-"));
    await link(page, "YAML").click();
    const yaml = page.locator("main code");
    const before = await yaml.innerText();
    await button(page, "Edit").click();
    await expect(button(page, "Review"), path).toBeDisabled();
    await page.keyboard.press("Escape");
    await perform(page, "Edit", { "Deletion protection": "on" });
    await expect(yaml).toContainText("deletionProtection: true");
    await perform(page, "Edit", { "Deletion protection": "" });
    await expect.poll(() => yaml.innerText()).toBe(before);
  }
});

test("a resource shows what uses it", async ({ page }) => {
  for (const [path, users] of Object.entries({
    "/networks/default/lan": { Machines: "vm", "Floating IPs": "ip" },
    "/secrets/default/key": { Apps: "web" },
    "/volumes/default/vm": { Machines: "vm" },
    "/groups/all/ops": { Users: "ann@example.com" },
    "/backup-targets/all/local": { "Backup policies": "daily" },
  })) {
    await page.goto(path);
    for (const [kind, name] of Object.entries(users))
      await expect(fact(page, kind).last().getByRole("link")).toHaveText(name);
  }
});

test("the review shows the changes and the restarts, and saves nothing", async ({ page }) => {
  await page.goto("/apps/default/web");
  await button(page, "Edit").click();
  const list = page.getByLabel("Arguments", { exact: true });
  await submit(page, {
    Memory: "128MiB",
    Arguments: `${await list.inputValue()}\nlast`,
    "Published ports": [{ "Port on the servers": "8080", "Port in the workload": "80" }],
  });
  await expect(review(page).locator("del")).toHaveText(["256MiB"]);
  await expect(review(page).locator("ins")).toHaveText(["128MiB", "last", "Cluster port: 8080, Guest port: 80"]);
  await expect(review(page)).toContainText("The instances of app web are replaced");
  await inspect(page, "review");
  expect(specOf("app", "web")).not.toContain("128MiB");
  await fill(page, { Memory: "96MiB" });
  await expect(review(page)).toHaveCount(0);
  await submit(page);
  await button(page, "Save").click();
  await expect(fact(page, "Memory")).toHaveText("96 MiB");
  const { arguments: args } = JSON.parse(argon("app", "show", "web", "-o", "json")).spec.template.container;
  expect(args).toEqual(["sh", "-c", "trap exit TERM\nwhile sleep 1; do :; done", "", "last"]);

  await page.goto("/secrets/default/key");
  await button(page, "Edit").click();
  await submit(page, { Value: "hunter2" });
  await expect(review(page)).toContainText(/former value is lost.*app web are replaced/s);
  await expect(page.locator("dialog .submit")).not.toContainText("hunter2");
});

test("an error appears beside its field", async ({ page }) => {
  await page.goto("/machines/default/vm");
  for (const [field, input, error] of [
    ["memoryBytes", { Memory: "plenty" }, "Invalid size"],
    ["limits.cpuWeight", { "CPU weight": "20000" }, "want 1 to 10000"],
    ["devicePools", { "Device pools": "missing" }, "does not exist"],
    ["cpuset", { vCPUs: "2", Cpuset: "many" }, "many"],
  ] as const) {
    await button(page, "Edit").click();
    await submit(page, input);
    await expect(page.locator(`[data-field="${field}"]`).getByRole("alert")).toContainText(error);
    await expect(page.getByRole("alert")).toBeInViewport();
    await inspect(page, `error-${field}`);
    await page.keyboard.press("Escape");
    await expect(page.getByText("Press Escape again to discard your input.")).toBeVisible();
    await page.keyboard.press("Escape");
    await expect(page.locator("dialog")).toHaveCount(0);
  }
});

test("a form notices that a chosen name has passed to another object", async ({ page }) => {
  for (const name of ["chosen", "other"]) argon("volume", "create", name, "--size", "16MiB");
  await page.goto("/machines/default/vm/disks");
  await button(page, "Attach volume").click();
  const volume = page.locator("dialog").getByLabel("Volume");
  await volume.selectOption("chosen");
  argon("volume", "rename", "chosen", "former");
  argon("volume", "rename", "other", "chosen");
  await expect(volume.getByRole("option", { name: "other" })).toHaveCount(0);
  await submit(page, {});
  await expect(page.getByRole("alert")).toContainText("chosen now belongs to another volume");
  for (const name of ["chosen", "former"]) argon("volume", "rm", name, "--yes");
});

test("Escape keeps the input during a review", async ({ page }) => {
  await page.goto("/machines/default/vm");
  await button(page, "Edit").click();
  await page.locator("dialog").getByLabel("Deletion protection").check();
  await page.route("**/UpdateResource", () => {}); // The dry run never ends.
  await button(page, "Review").click();
  await page.keyboard.press("Escape");
  await expect(page.getByText("Press Escape again to discard your input.")).toBeVisible();
});

test("a removal says at once what prevents it, in the form's own words", async ({ page }) => {
  argon("image", "import", "base", setting("IMAGE"));
  argon("volume", "create", "derived", "--image", "base");
  await page.goto("/images/default/base");
  await button(page, "Remove").click();
  await expect(page.locator("dialog .notice.bad")).toContainText(/derived.* with "First flatten/);
});

test("a conflicting edit loses nobody's input", async ({ page }) => {
  await page.goto("/machines/default/vm");
  await button(page, "Edit").click();
  await submit(page, { vCPUs: "2", Labels: "both=mine\nmine=1" });
  await expect(review(page)).toBeVisible();
  argon("machine", "set", "vm", "--cpus", "3", "--memory", "320MiB", "--label", "theirs=1", "--label", "both=theirs");
  await button(page, "Save").click();
  await expect(page.locator('[data-field="cpus"]')).toContainText("changed to: 3");
  await expect(page.locator('[data-field="memoryBytes"]')).toContainText("changed to: 320MiB");
  await expect(page.getByLabel("vCPUs", { exact: true })).toHaveValue("2");
  await inspect(page, "conflict");
  await submit(page);
  await button(page, "Save").click();
  await expect(fact(page, "CPUs")).toHaveText("2");
  await expect(fact(page, "Memory")).toHaveText("320 MiB");
  await expect(fact(page, "Labels")).toHaveText("both=minemine=1theirs=1");
});

test("a form follows the rename of its resource, and notices that of a reference", async ({ page }) => {
  argon("volume", "create", "first", "--size", "16MiB", "--replicas", "1");
  argon("machine", "create", "early", "--volume", "first", "--stopped");
  await page.goto("/machines");
  await openMenu(button(page, "Actions for early"));
  await button(page, "Edit").click();
  await fill(page, { vCPUs: "2" });
  argon("machine", "rename", "early", "late");
  argon("volume", "rename", "first", "second");
  await expect(row(page, "late")).toHaveCount(1);
  await submit(page);
  await expect(page.locator('[data-field="volumeIds"]')).toContainText("changed to: second");
  await submit(page);
  await button(page, "Save").click();
  await expect.poll(() => specOf("machine", "late")).toContain("cpus: 2");
});

test("the settings have a dry run, and a stored secret can be removed", async ({ page }) => {
  await page.goto("/settings");
  await button(page, "Edit").click();
  await submit(page, { "CPU overcommit": "8", Lease: "1ms" });
  await expect(page.locator('[data-field="lease"]').getByRole("alert")).toContainText("invalid lease");
  await submit(page, { Lease: "4s" });
  await expect(review(page)).toBeVisible();
  expect(argon("cluster", "show", "-o", "json")).not.toContain('"4s"');
  await page.goto("/registries/default/registry.example.com%3A5000");
  await button(page, "Edit").click();
  await submit(page, { "Remove: Password or token": "on" });
  await expect(page.getByRole("alert")).toContainText("must be given together");
});

test("the equivalent command has no control characters", async ({ page }) => {
  argon("machine", "set", "vm", "--label", "evil=a\x7f\x7f; id");
  await page.goto("/machines/default/vm");
  await button(page, "Edit").click();
  await fill(page, { Labels: `${await page.getByLabel("Labels", { exact: true }).inputValue()}\nmore=1` });
  await expect(page.locator("dialog details code")).toContainText("a\\u007f\\u007f; id");
});

test("an open dialog does not act on another resource with the same name", async ({ page }) => {
  const recreate = () =>
    [
      ["rm", "--yes"],
      ["create", "--size", "16MiB", "--replicas", "1"],
    ].forEach(([verb, ...flags]) => argon("volume", verb, "data", ...flags));
  await page.goto("/storage");
  for (const [label, input] of [
    ["Remove", {}],
    ["Edit", { Size: "32MiB" }],
  ] as const) {
    await expect(row(page, "data")).toContainText("16 MiB");
    await openMenu(button(page, "Actions for data"));
    await button(page, label).click();
    await fill(page, input);
    await page.locator("dialog form").waitFor();
    recreate();
    await submit(page);
    await expect(page.locator("dialog [role=alert]")).toContainText(/another|Another|replaced/);
    await page.reload();
  }
  expect(specOf("volume", "data")).toContain("16MiB");
});

test("a resource can be found and changed with the keyboard alone", async ({ page }) => {
  const tabTo = async (name: string) => {
    const focused = page
      .locator(":focus")
      .and(page.getByRole("button", { name, exact: true }).or(page.getByLabel(name, { exact: true })));
    for (let presses = 0; !(await focused.count()); presses++) {
      expect(presses, `Tab reaches ${name}`).toBeLessThan(40);
      await page.keyboard.press("Tab");
    }
  };
  await page.goto("/access/groups");
  await expect(row(page, "ops")).toBeVisible();
  await page.keyboard.type("/ops");
  await tabTo("Actions for ops");
  await page.keyboard.press("Enter");
  await expect(button(page, "Edit")).toBeFocused();
  await page.keyboard.press("Enter");
  await expect(page.getByLabel("Description")).toBeFocused();
  await page.keyboard.type("On call\n");
  await expect(review(page)).toBeVisible();
  await page.keyboard.press("Enter");
  await expect(page.locator("dialog")).toHaveCount(0);
  expect(specOf("group", "ops")).toContain("On call");
});

test("documents are applied after a review", async ({ page }) => {
  await attempt(page, "Apply YAML", { Documents: "{kind: network, name: pasted, spec: {overlay: {}}}" });
  await expect(page.locator("dialog")).toContainText("network pasted: create");
  await submit(page);
  await expect(page.locator("dialog")).toContainText("The changes are applied");
  expect(argon("network", "ls")).toContain("pasted");
});

test("the remaining kinds are created and removed", async ({ page }) => {
  for (const [path, label, input] of [
    ["/networks", "Create network", { Subnets: "10.77.0.0/24", "Block outbound traffic": "on" }],
    [
      "/networks/floating-ips",
      "Create floating IP",
      { "Bridged network": "lan", "IP addresses": "10.90.0.202", Target: "vm", Ports: [{ Port: "22" }] },
    ],
    ["/networks/firewall", "Create firewall rule", { Network: "lab", Action: "allow" }],
    ["/servers/device-pools", "Create device pool", { "USB IDs": "0529:0001" }],
    ["/storage/external-shares", "Create external share", { "SMB share": "//nas/a", "User name": "a", Password: "b" }],
    ["/storage/registries", "Add registry", { "Allow unencrypted HTTP": "on", "Skip check": "on" }],
    ["/networks/domains", "Create domain", {}],
    ["/access", "Create project", {}],
    ["/access/groups", "Create group", { Roles: [{ Role: "viewer", Project: "shop" }] }],
    ["/apps/secrets", "Create secret", { Value: "a" }],
  ] as [string, string, Input][]) {
    const name = /domain|registry/.test(label) ? "new.example.org" : "new";
    await page.goto(path);
    await perform(page, label, { [label === "Add registry" ? "Registry" : "Name"]: name, ...input });
    await performOn(page, name, "Remove");
    await expect(row(page, name)).toHaveCount(0);
  }
});
