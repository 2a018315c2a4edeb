// These tests need Ceph, a data network, and a server named debian whose kernel has dm-crypt.

import { expect } from "@playwright/test";
import { argon, link, logInAsAdmin, perform, performOn, row, setting, test } from "./fixtures";

test.beforeEach(({ page }) => logInAsAdmin(page));

test("the key of an encrypted disk is shown and rotated", async ({ page }) => {
  await page.goto("/servers/all/debian/disks");
  const keyIn = (result: string) => /\S{30,}/.exec(result)![0];
  const key = keyIn(await perform(page, "Add disk", { "Device or directory": "/dev/loop7", Encrypt: "on" }));
  expect(await performOn(page, "d1", "Show recovery key")).toContain(key);
  const rotated = keyIn(await performOn(page, "d1", "Rotate key"));
  expect(rotated).not.toBe(key);
  expect(argon("disk", "recovery-key", "debian", "d1")).toContain(rotated);
});

test("the data address of a server is removed", async ({ page }) => {
  await page.goto("/servers/all/s2");
  const dataAddress = () => /"dataAddress":\s*"([^"]+)"/.exec(argon("server", "show", "s2", "-o", "json"))?.[1];
  expect(dataAddress()).toBeDefined();
  await perform(page, "Edit addresses", { "Data address": "none" });
  await expect.poll(dataAddress).toBeUndefined();
});

test("Ceph is deployed, and one of its shares is mounted on a server", async ({ page }) => {
  await page.goto("/storage/stores");
  await perform(page, "Create Ceph store", { Name: "big", Devices: `s1:${setting("DEVICE")}` });
  await expect(() => argon("share", "create", "home", "--store", "big", "--size", "320MiB")).toPass({
    timeout: 300_000,
  });
  await link(page, "Shares").click();
  const input = { Server: "s1", "Path on the server": `${setting("TARGET")}/home` };
  await performOn(page, "home", "Mount on a server", input);
  await expect(row(page, "home")).toContainText("s1");
  await performOn(page, "home", "Unmount from a server", input);
  await expect(row(page, "home")).not.toContainText("s1");
});
