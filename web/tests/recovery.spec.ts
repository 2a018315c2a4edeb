// These tests need a cluster whose upgrade is unfinished, and whose catalog was restored from an old backup.

import { expect } from "@playwright/test";
import { argon, button, logInAsAdmin, openMenu, perform, performOn, row, setting, test } from "./fixtures";

test.beforeEach(({ page }) => logInAsAdmin(page));

test("an upgrade is finished", async ({ page }) => {
  await page.goto("/settings/maintenance");
  await perform(page, "Finish upgrade");
  await expect(button(page, "Finish upgrade")).toHaveCount(0);
});

test("an orphaned volume is adopted", async ({ page }) => {
  await page.goto("/storage/orphans");
  await openMenu(page.getByRole("button", { name: /^Actions for / }));
  await perform(page, "Adopt", { Name: "found" });
  await page.goto("/storage");
  await expect(row(page, "found")).toContainText("16 MiB");
});

test("an existing Ceph cluster is connected", async ({ page }) => {
  const { monitors, user, pool } = JSON.parse(setting("CEPH"));
  await page.goto("/storage/stores");
  await perform(page, "Connect to Ceph", {
    Name: "big",
    Monitors: monitors,
    User: user,
    Key: setting("CEPH_KEY"),
    Pool: pool,
  });
  argon("volume", "create", "remote", "--store", "big", "--size", "16MiB");
  argon("volume", "rm", "remote", "--yes");
  await expect(() => expect(argon("volume", "ls")).not.toContain("remote")).toPass();
  await performOn(page, "big", "Remove");
  await expect(row(page, "big")).toHaveCount(0);
});
