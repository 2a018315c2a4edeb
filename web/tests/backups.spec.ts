import { randomBytes } from "node:crypto";
import { readdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { expect, type Page } from "@playwright/test";
import {
  argon,
  button,
  createUser,
  downloaded,
  expectInertMarkup,
  expectState,
  fill,
  inspect,
  link,
  logInAsAdmin,
  markup,
  openMenu,
  password,
  perform,
  performOn,
  row,
  setting,
  submit,
  test,
} from "./fixtures";

async function expectSuccess(page: Page) {
  await expect(page.locator(".page-header .badge")).toHaveText(/succeeded|failed/);
  expect(await page.locator("main").innerText()).toContain("succeeded");
}

test("a target needs a saved key, which opens the repository again", async ({ page }) => {
  const location = { Name: "offsite", URL: setting("TARGET") };
  await logInAsAdmin(page);
  await page.goto("/backups/targets");
  await button(page, "Add target").click();
  await fill(page, location);
  const key = readFileSync(await downloaded(page, () => button(page, "Download key").click()), "utf8");
  await expect(page.locator("dialog input:invalid")).toHaveAccessibleName(/I have saved/);
  await inspect(page, "add-target");
  await submit(page, { "I have saved the key outside this cluster": "on" });
  await openMenu(button(page, "Actions for offsite"));
  await perform(page, "Remove");
  await expect(row(page, "offsite")).toHaveCount(0);
  await perform(page, "Add target", { ...location, "Open an existing repository": "on", "Recovery key": key.trim() });
  await openMenu(button(page, "Actions for offsite"));
  await perform(page, "Edit", { default: "on" });
  await expect(row(page, "offsite")).toContainText("default");
});

test("a policy covers a volume, which is recovered", async ({ page }) => {
  await logInAsAdmin(page);
  await page.getByText("1 not covered").click();
  await expect(row(page, "volume/data")).toBeVisible();
  await perform(page, "Create policy", { Name: "nightly", Target: "offsite", "Keep daily": "7" });
  await expect(row(page, "volume/data")).toHaveCount(0);
  await openMenu(button(page, "Actions for nightly"));
  await perform(page, "Edit", { "Keep weekly": "4" });
  await expect(row(page, "nightly")).toContainText("7 daily, 4 weekly");
  await inspect(page, "policies");
  await openMenu(button(page, "Actions for nightly"));
  await perform(page, "Run now");
  await expect(row(page, "succeeded")).toHaveCount(2);

  await link(page, "Drill").click();
  await submit(page, { Target: "offsite" });
  await expectSuccess(page);
  await page.goto("/volumes/default/data");
  await performOn(page, "", "Remove");
  await expect.poll(() => argon("volume", "ls")).not.toContain("data");
  await page.goto("/backups/recovery");
  await submit(page, { Target: "offsite" });
  await expect(page.getByText("The oldest data is from")).toBeVisible();
  await inspect(page, "recovery");
  await page.getByLabel("Only preview").uncheck();
  await submit(page);
  await expectSuccess(page);
  await expect(row(page, "volume/data")).toContainText("restored");
  await inspect(page, "job");

  await page.goto("/backups/policies");
  await openMenu(button(page, "Actions for nightly"));
  await perform(page, "Remove");
  for (const label of ["Verify", "Prune"]) {
    await page.goto("/backups/targets");
    await openMenu(button(page, "Actions for offsite"));
    await perform(page, label);
    await expectSuccess(page);
  }
});

test("a project admin cancels, makes, restores, browses and removes a backup", async ({ page }) => {
  createUser("erin", "admin");
  await page.goto("/volumes/default/data");
  await submit(page, { User: "erin", Password: password });
  argon("backup", "target", "set", "offsite", "--bandwidth", "64KiB");
  await performOn(page, "", "Back up", { Target: "offsite" });
  await expect(page.getByRole("progressbar")).toBeVisible();
  await perform(page, "Cancel job");
  await expectState(page, "canceled");
  argon("backup", "target", "set", "offsite", "--bandwidth", "1GiB");
  await page.goBack();
  await performOn(page, "", "Back up", { Target: "offsite", Comment: markup });
  await expectSuccess(page);
  await link(page, "Show backup").click();
  await expectInertMarkup(page);
  await expect(button(page, "Verify")).toBeDisabled();
  await perform(page, "Restore", { "New name": "copy" });
  await expectSuccess(page);
  expect(argon("volume", "ls")).toContain("copy");

  await page.goBack();
  await link(page, "Files").click();
  await expect(button(page, "etc/")).toBeVisible();
  await inspect(page, "files");
  await button(page, "etc/").click();
  await openMenu(button(page, "Actions for motd"));
  expect(readFileSync(await downloaded(page, () => perform(page, "Download")), "utf8")).toBe("hello");
  await perform(page, "Remove");
  await expect(page).toHaveURL("/backups");
  await expect(row(page, "volume/data")).toHaveCount(1);
  await expect(page.getByRole("navigation", { name: "Tabs" }).getByRole("link")).toHaveText([
    "Backups",
    "Jobs",
    "Targets",
  ]);
  await inspect(page, "backups");
});

test("a live restore finishes without a damaged chunk, and the volume shows the range", async ({ page }) => {
  const [directory, image] = [`${setting("TARGET")}/chunks`, `${setting("OUTPUT")}/random.raw`];
  const chunks = () => readdirSync(directory, { recursive: true }).map((name) => `${directory}/${name}`);
  const before = chunks();
  writeFileSync(image, Buffer.concat([Buffer.alloc(1 << 20), randomBytes(1 << 20)]));
  argon("volume", "import", "disk", image, "--format", "raw");
  argon("machine", "create", "vm", "--volume", "disk", "--memory", "128MiB", "--stopped");
  argon("backup", "create", "machine/vm", "--target", "offsite");
  rmSync(chunks().find((file) => !before.includes(file) && statSync(file).size >= 1 << 20)!);
  await logInAsAdmin(page);
  await page.goto("/backups");
  await row(page, "machine/vm").getByRole("button").click();
  await perform(page, "Restore", { "Replace the original": "on", "Live restore": "on" });
  await expectState(page, "failed");
  await page.goto("/volumes/default/disk");
  await perform(page, "Finish restore with damage");
  await expect(row(page, "1048576")).toContainText("zeroed");
  await inspect(page, "damaged-ranges");
});
