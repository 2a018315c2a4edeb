import { expect, type Page } from "@playwright/test";
import {
  argon,
  button,
  dev,
  expectAccessible,
  expectInertMarkup,
  expectState,
  fact,
  fill,
  inspect,
  link,
  logInAsAdmin,
  markup,
  openMenu,
  perform,
  row,
  setting,
  submit,
  test,
} from "./fixtures";

// Each test builds on the objects of the earlier tests.
test.beforeEach(({ page }) => logInAsAdmin(page));

const terminal = (page: Page) => page.locator(".xterm-rows");

async function expectShell(page: Page) {
  await expect(async () => {
    await page.locator(".xterm").click();
    await page.keyboard.type("clear; printf '\\033[38;2;1;200;3manswer-%s\\033[m\\n' $((6*7))\n");
    await expect(terminal(page).getByText("answer-42").last()).toHaveCSS("color", "rgb(1, 200, 3)", { timeout: 3000 });
  }).toPass();
}

async function migrate(page: Page, server: string) {
  await button(page, "Migrate").click();
  await expect(page.getByRole("radio", { disabled: true })).toHaveCount(1);
  await page.getByRole("radio", { name: new RegExp(`^${server}`) }).check();
  await submit(page);
  await expect(fact(page, "Server")).toHaveText(server);
  await expectState(page, "running");
}

test("upload an image, create a machine, migrate it and use its console", async ({ page }) => {
  await page.goto("/machines/new");
  await perform(page, "Upload image", { Name: "tiny", File: setting("IMAGE") });
  await submit(page, { Name: "web", Image: "tiny", Memory: "192MiB", Server: "s2", Labels: `note=${markup}` });
  await expectState(page, "running");
  await expectInertMarkup(page);
  await link(page, "Serial console").click();
  await expect(terminal(page)).toContainText("#");
  await expectShell(page);
  await page.keyboard.type("printf '\\033[2147483647L\\033[2147483647Sthawed-%s\\n' $((2*4))\n");
  await expect(terminal(page)).toContainText("thawed-8"); // Huge repeat counts must not freeze the page.
  await link(page, "Summary").click();
  await migrate(page, "s3");
});

test("two viewers share a screen, with paste, a German keyboard and Ctrl-Alt-Del", async ({ page, context }) => {
  const [serial, second] = [await context.newPage(), await context.newPage()];
  await serial.goto("/machines/default/web/serial-console");
  await expectShell(serial);
  await serial.keyboard.type("clear; (echo reading-$((1+1)); head -n 3) </dev/tty1\n");
  await expect(terminal(serial)).toContainText("reading-2");
  for (const viewer of [page, second]) {
    await viewer.goto("/machines/default/web/screen");
    await expect(button(viewer, "Paste")).toBeEnabled();
  }
  // The guest has a US layout, so its output shows the positions of the keys.
  for (const [viewer, layout, text, want] of [
    [page, "English (US)", "Hello, $USER!", "Hello, $USER!"],
    [second, "German", "Zyöß/", "Yz;-&"],
  ] as const) {
    await button(viewer, "Paste").click();
    await viewer.getByLabel("Text").fill(`${text}\n`);
    await viewer.getByLabel("Keyboard layout").selectOption(layout);
    await button(viewer, "Type").click();
    await expect(terminal(serial)).toContainText(want);
  }
  for (const [key, code] of [
    ["z", "KeyY"],
    ["ü", "BracketLeft"],
    ["ö", "Semicolon"],
    ["Enter", "Enter"],
  ]) {
    for (const type of ["keydown", "keyup"]) await page.locator("canvas[tabindex]").dispatchEvent(type, { key, code });
  }
  await expect(terminal(serial)).toContainText("y[;");
  await button(page, "Ctrl-Alt-Del").click();
  await expect(terminal(serial)).toContainText("Restarting system");
});

test("run an app, follow its logs, open a shell, update it and roll back", async ({ page }) => {
  await page.goto("/storage/images");
  await perform(page, "Upload image", { Name: "busybox", Type: "app", File: setting("BUSYBOX") });
  await expect(row(page, "busybox").last()).toContainText("ready");
  await page.goto("/apps");
  await perform(page, "Run app", {
    Name: "ticker",
    Image: "busybox",
    Environment: `TEXT=${markup}`,
    Arguments: 'sh\n-c\ntrap exit TERM; while sleep 1; do echo "$TEXT"; done',
  });
  await link(page, "Logs").click();
  await expectInertMarkup(page);
  await perform(page, "Edit", { Environment: "TEXT=updated" });
  await expect(page.getByRole("log")).toContainText("updated");
  await expectState(page, "running");
  await perform(page, "Roll back");
  await expect(page.getByRole("log").locator("div").last()).toContainText(markup);
  await expectState(page, "running"); // The rollback would end a shell.
  await link(page, "Shell").click();
  await submit(page, { Command: "/busybox sh" });
  await expectShell(page);
});

test("run a system container and use its console", async ({ page }) => {
  await page.goto("/storage/images");
  await perform(page, "Upload image", { Name: "small", Type: "root-disk", File: setting("ROOT_ARCHIVE") });
  await expect(row(page, "small").last()).toContainText("ready");
  await page.goto("/machines/new");
  await submit(page, { Name: "box", Source: "container", "Root file system image": "small", Memory: "64MiB" });
  await expectState(page, "running");
  await expect(fact(page, "Type")).toHaveText("System container");
  await link(page, "Serial console").click();
  await expectShell(page);
  await link(page, "Shell").click();
  await submit(page);
  await expectShell(page);
  argon("machine", "rm", "box", "--force", "--yes");
});

test("a singleton has one instance", async ({ page }) => {
  await page.goto("/apps");
  await button(page, "Run app").click();
  await page.getByLabel("Singleton").check();
  await submit(page, { Name: "single", Image: "busybox", Arguments: "sleep\n3600" });
  await expectState(page, "running");
  await expect(page.getByRole("main")).toContainText("1 of 1");
});

test("removing a volume lists its snapshots first", async ({ page }) => {
  await page.goto("/storage");
  await perform(page, "Create volume", { Name: "scratch", Size: "16MiB" });
  await link(page, "scratch").click();
  await perform(page, "Edit", { Size: "32MiB" });
  await perform(page, "Take snapshot", { Name: "monday" });
  await openMenu(button(page, "More actions"));
  await button(page, "Remove").click();
  await submit(page);
  await expect(page.getByRole("alert")).toContainText("scratch/monday");
  await submit(page, { "Destroy this data": "on" });
  await expect(page).toHaveURL("/storage");
});

test("the storage page covers encryption, checksum errors and orphans", async ({ page }) => {
  await page.goto("/storage/disks");
  for (const name of ["Encrypted", "Checksum errors"])
    await expect(page.getByRole("columnheader", { name })).toBeVisible();
  await link(page, "Orphans").click();
  await expect(page.getByText("No orphaned volumes")).toBeVisible();
  await link(page, "Volumes").click();
  await button(page, "Create volume").click();
  await fill(page, { Name: "private", Size: "16MiB", Encrypt: "on" });
  await expect(page.locator("dialog code")).toContainText("--encrypt");
});

test("manage projects, users and roles", async ({ page }) => {
  await page.goto("/access");
  await perform(page, "Create project", { Name: "shop", vCPUs: "8" });
  await openMenu(button(page, "Actions for shop"));
  await perform(page, "Edit", { Storage: "1GiB", emulation: "on" });
  await link(page, "Groups").click();
  await perform(page, "Create group", { Name: "developers" });
  await link(page, "Roles").click();
  await perform(page, "Grant role", { "Grant to": "group", Name: "developers", Role: "editor", Project: "shop" });
  await link(page, "Users").click();
  await perform(page, "Create user", { Name: "alice" });
  await openMenu(button(page, "Actions for alice"));
  await perform(page, "Edit", { developers: "on" });
  await expect(row(page, "alice")).toContainText("editor of shop");
  await page.goto("/storage?project=shop");
  await button(page, "Create volume").click();
  await submit(page, { Name: "big" });
  await expect(page.locator("dialog [role=alert]")).toContainText("quota");
});

test("change machines and servers", async ({ page }) => {
  await page.goto("/machines/default/web/disks");
  await perform(page, "Edit", { Labels: "tier=frontend", "Deletion protection": "on" });
  await perform(page, "Add disk", { Name: "uploads", Size: "64MiB" });
  await page.goto("/machines/default/web");
  await perform(page, "Edit", { "Machine version": "" });
  await expect(fact(page, "Machine version")).toHaveCount(0);
  await perform(page, "Edit", { "Machine version": "7.2" });
  await expect(fact(page, "Machine version")).toHaveText("7.2");
  await page.goto("/servers/all/s2");
  await perform(page, "Edit labels", { Labels: "rack=b" });
  await expect(fact(page, "Labels")).toHaveText("rack=b");
  await page.goto("/servers/what-if");
  await submit(page, { s2: "on" });
  await expect(fact(page, "Servers")).toHaveText("3 → 2");
});

test("trace a packet through a firewall rule", async ({ page }) => {
  await page.goto("/networks");
  await perform(page, "Create network", { Name: "lab" });
  await link(page, "Firewall").click();
  await perform(page, "Create firewall rule", {
    Name: "no-smtp",
    Network: "default",
    Action: "deny",
    Protocol: "tcp",
    From: [{ Machine: "web" }],
    Ports: [{ First: "25" }],
    "Match outbound traffic": "on",
  });
  await link(page, "Packet trace").click();
  await submit(page, { Source: "web", Destination: "192.0.2.1", Port: "25" });
  await expect(page.getByText("Dropped")).toContainText("no-smtp");
});

test("route a host to a machine", async ({ page }) => {
  await page.goto("/networks");
  await link(page, "Domains").click();
  await perform(page, "Create domain", { Name: "example.com", default: "on" });
  await link(page, "Routes").click();
  await perform(page, "Create route", { Host: "www.example.com", "Path prefix": "/count", Machine: "web", Port: "80" });
  await expect(page.locator("tbody")).toContainText("Cluster CA");
  expect(argon("domain", "ls")).toContain("www.example.com_count");
  await page.goto("/machines/default/web");
  await link(page, "www.example.com_count").click();
  await link(page, "Requests").click();
  await expect(page.getByText("No recent requests.")).toBeVisible();
  await perform(page, "Remove");
});

test("run a job, and remove machines in bulk", async ({ page }) => {
  await page.goto("/apps/jobs");
  await perform(page, "Run job", { Name: "report", Image: "busybox", Arguments: "true" });
  await expectState(page, "succeeded");
  for (const name of ["spare-1", "spare-2"]) argon("machine", "create", name, "--image", "tiny", "--stopped");
  await page.goto("/machines?q=spare");
  await page.getByLabel("Select all").check();
  await perform(page, "Remove");
  await page.getByRole("searchbox").clear();
  await expect(page.locator("tbody strong")).toHaveText(["web"]);
});

test("every page is accessible and fits a phone", async ({ page }, info) => {
  const paths =
    "/ /machines /machines/new /machines/default/web /apps /apps/default/ticker /storage /volumes/default/uploads /networks /networks/default/default /images/default/tiny /users/all/alice /servers /servers/all/s1 /tasks /access /account /settings";
  for (const path of paths.split(" ")) {
    await page.goto(path);
    await expect(page.locator("h1")).not.toHaveText("Not found");
    const tabs = await page.locator(".tabs a").all();
    for (const tab of tabs.length ? tabs : [page.locator("h1")]) {
      await tab.click();
      await expect(page.getByText("Loading…")).toHaveCount(0);
      for (const [colorScheme, width] of [
        ["dark", 390],
        ["light", 1360],
      ] as const) {
        await page.emulateMedia({ colorScheme });
        await page.setViewportSize({ width, height: 850 });
        await expectAccessible(page);
        expect
          .soft(await page.evaluate(() => document.documentElement.scrollWidth), page.url())
          .toBeLessThanOrEqual(width);
        await page.screenshot({
          path: info.outputPath(`${colorScheme}${new URL(page.url()).pathname.replaceAll("/", "-")}.png`),
        });
      }
      expect.soft(await page.locator(".notice.bad").allInnerTexts(), page.url()).toEqual([]);
    }
  }
});

test("the page reconnects and shows the failover when its server is killed", async ({ page }) => {
  await page.goto("/settings");
  const victim = await fact(page, "Served by").innerText();
  await page.goto("/machines/default/web");
  if ((await fact(page, "Server").innerText()) !== victim) await migrate(page, victim);
  dev("kill", victim);
  await expect(page.getByText("Disconnected from the cluster")).toBeVisible();
  await expect(page.getByText("Disconnected from the cluster")).toBeHidden();
  await expect(fact(page, "Server")).toHaveText(new RegExp(`^(?!${victim})s\\d$`));
  await expectState(page, "running");
  await link(page, "Overview").click();
  await expect(page.locator(".headline")).toContainText("1 server is down");
  await expect(fact(page, "Lost servers").getByRole("link")).toHaveText(victim);
  await expect(row(page, "web")).toContainText(/running\s*s\d\s*[\d.]+ s/);
  await expect(page.getByRole("list", { name: "Timeline" })).toContainText(/is lost.*running on/s);
  const card = page.getByRole("region", { name: `Server ${victim}` });
  await expect(card).toContainText("down");
  await expect(card.getByRole("meter")).toHaveCount(0);
  await expect(page.getByText("The same applies to")).toBeVisible();
  await page.setViewportSize({ width: 1360, height: 1400 });
  await inspect(page, "failure");
  await button(page, "Log out").click();
  await expect(button(page, "Log in")).toBeVisible();
});
