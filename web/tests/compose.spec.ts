import { expect } from "@playwright/test";
import { argon, button, expectAccessible, logInAsAdmin, row, setting, submit, test } from "./fixtures";

test("a Compose project is loaded from a directory, and removed", async ({ page }) => {
  await logInAsAdmin(page);
  await page.goto("/apps/compose");
  await button(page, "Load Compose project").click();
  await submit(page, { "Compose file": "include: [/etc/passwd]", Name: "spy" });
  await expect(page.locator("dialog [role=alert]")).toContainText("no such file");

  await submit(page, { Directory: setting("COMPOSE"), Name: "" });
  await expect(page.locator("dialog")).toContainText("app shop-db: create");
  await expect(page.locator("dialog")).toContainText("services.web.logging: ignored");
  await expectAccessible(page);
  await submit(page);
  await expect(page.locator("dialog")).toContainText("The changes are applied");
  await page.keyboard.press("Escape");
  await expect(row(page, "shop")).toContainText("shop-db");
  expect(argon("apply", "-f", setting("COMPOSE"))).toContain("nothing to change");

  await row(page, "shop").getByRole("button").click();
  await page.getByText("Remove", { exact: true }).click();
  await submit(page, { "Also destroy the data": "on" });
  await expect(row(page, "shop")).toHaveCount(0);
});
