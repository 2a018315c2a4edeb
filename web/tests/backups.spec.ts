import { readFileSync } from "node:fs";
import { expect, type Page } from "@playwright/test";
import {
  argon,
  button,
  createUser,
  expectAccessible,
  expectInertMarkup,
  expectState,
  fill,
  link,
  logInAsAdmin,
  markup,
  password,
  perform,
  row,
  setting,
  submit,
  test,
} from "./fixtures";

const openMenu = (page: Page, name: string) => button(page, `Actions for ${name}`).click();

async function downloaded(page: Page, start: () => Promise<void>) {
  const [download] = await Promise.all([page.waitForEvent("download"), start()]);
  return readFileSync(await download.path(), "utf8");
}

async function review(page: Page, name: string) {
  await expectAccessible(page);
  await page.screenshot({ path: `${setting("OUTPUT")}/${name}.png` });
}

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
  const key = await downloaded(page, () => button(page, "Download key").click());
  await expect(page.locator("dialog input:invalid")).toHaveAccessibleName(/I have saved/);
  await review(page, "add-target");
  await submit(page, { "I have saved the key outside this cluster": "on" });
  await openMenu(page, "offsite");
  await perform(page, "Remove");
  await expect(row(page, "offsite")).toHaveCount(0);
  await perform(page, "Add target", { ...location, "Open an existing repository": "on", "Recovery key": key.trim() });
  await openMenu(page, "offsite");
  await perform(page, "Edit", { default: "on" });
  await expect(row(page, "offsite")).toContainText("default");
});

test("a policy covers a volume, which is recovered", async ({ page }) => {
  await logInAsAdmin(page);
  await page.getByText("1 not covered").click();
  await expect(row(page, "volume/data")).toBeVisible();
  await perform(page, "Create policy", { Name: "nightly", Target: "offsite", "Keep daily": "7" });
  await expect(row(page, "volume/data")).toHaveCount(0);
  await openMenu(page, "nightly");
  await perform(page, "Edit", { "Keep weekly": "4" });
  await expect(row(page, "nightly")).toContainText("7 daily, 4 weekly");
  await review(page, "policies");
  await openMenu(page, "nightly");
  await perform(page, "Run now");
  await expect(row(page, "succeeded")).toHaveCount(2);

  await link(page, "Drill").click();
  await submit(page, { Target: "offsite" });
  await expectSuccess(page);
  await page.goto("/volumes/default/data");
  await perform(page, "Remove");
  await expect.poll(() => argon("volume", "ls")).not.toContain("data");
  await page.goto("/backups/recovery");
  await submit(page, { Target: "offsite" });
  await expect(page.getByText("The oldest data is from")).toBeVisible();
  await review(page, "recovery");
  await page.getByLabel("Only preview").uncheck();
  await submit(page);
  await expectSuccess(page);
  await expect(row(page, "volume/data")).toContainText("restored");
  await review(page, "job");

  await page.goto("/backups/policies");
  await openMenu(page, "nightly");
  await perform(page, "Remove");
  for (const label of ["Verify", "Prune"]) {
    await page.goto("/backups/targets");
    await openMenu(page, "offsite");
    await perform(page, label);
    await expectSuccess(page);
  }
});

test("a project admin cancels, makes, restores, browses and removes a backup", async ({ page }) => {
  createUser("erin", "admin");
  await page.goto("/volumes/default/data");
  await submit(page, { User: "erin", Password: password });
  argon("backup", "target", "set", "offsite", "--bandwidth", "64KiB");
  await perform(page, "Back up", { Target: "offsite" });
  await expect(page.getByRole("progressbar")).toBeVisible();
  await perform(page, "Cancel job");
  await expectState(page, "canceled");
  argon("backup", "target", "set", "offsite", "--bandwidth", "1GiB");
  await page.goBack();
  await perform(page, "Back up", { Target: "offsite", Comment: markup });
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
  await review(page, "files");
  await button(page, "etc/").click();
  await openMenu(page, "motd");
  expect(await downloaded(page, () => perform(page, "Download"))).toBe("hello");
  await perform(page, "Remove");
  await expect(page).toHaveURL("/backups");
  await expect(row(page, "volume/data")).toHaveCount(1);
  await expect(page.getByRole("navigation", { name: "Tabs" }).getByRole("link")).toHaveText([
    "Backups",
    "Jobs",
    "Targets",
  ]);
  await review(page, "backups");
});
