import { execFileSync } from "node:child_process";
import { createHmac } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { type AddressInfo } from "node:net";
import { expect, type Page } from "@playwright/test";
import { shellQuote } from "../src/lib/format";
import {
  argon,
  button,
  createUser,
  expectAccessible,
  expectInertMarkup,
  fill,
  link,
  logInAsAdmin,
  loginLink,
  markup,
  password,
  perform,
  row,
  submit,
  test,
} from "./fixtures";

test("a login link works once, and the first load is under 300 KB", async ({ page }) => {
  const url = loginLink();
  await page.goto(url);
  await expect(page.getByText("Servers and their workloads")).toBeVisible();
  expect(page.url()).not.toContain("link");
  const size = await page.evaluate(async () => {
    await document.fonts.ready;
    return performance
      .getEntries()
      .reduce((n, entry) => n + ((entry as PerformanceResourceTiming).transferSize ?? 0), 0);
  });
  console.log(`first load: ${size} bytes`);
  expect(size).toBeLessThan(300_000);
  await expectAccessible(page);
  await button(page, "Log out").click();
  await expect(button(page, "Log in")).toBeVisible();
  await page.goto(url);
  await expect(page.getByRole("alert")).toContainText("link");
  await expectAccessible(page);
});

test("a quoted word cannot run a command in any shell", () => {
  const word = "a\u200b'; echo injected #\\";
  const print = (shell: string) =>
    execFileSync(shell, ["-c", `printf '[%s]' ${shellQuote(word)}`], { encoding: "utf8", env: { LC_ALL: "C.UTF-8" } });
  expect(print("/bin/bash")).toBe(`[${word}]`);
  expect(print("/bin/sh")).toMatch(/^\[.*\]$/);
});

test("a form keeps its input when the session ends", async ({ page }) => {
  createUser("erin", "editor");
  await page.goto("/storage");
  await submit(page, { User: "erin", Password: password });
  await button(page, "Create volume").click();
  await fill(page, { Name: "kept", Size: "16MiB" });
  argon("user", "password", "erin", "--password-stdin"); // Ends the user's sessions.
  await expect(page.getByText("Your session has ended")).toBeVisible();
  await submit(page, { Password: password });
  await expect(page.getByText("Your session has ended")).toBeHidden();
  await expect(page.locator("dialog code")).toHaveText("argon volume create kept --size 16MiB --project default");
  await expectAccessible(page);
  await submit(page);
  await expect(row(page, "kept")).toContainText("16 MiB");
});

test("a viewer cannot make changes", async ({ page }) => {
  createUser("vera", "viewer");
  await page.goto("/storage");
  await submit(page, { User: "vera", Password: password });
  await expect(button(page, "Create volume")).toBeDisabled();
  argon("role", "grant", "editor", "--user", "vera", "--project", "default");
  await button(page, "Create volume").click();
  argon("role", "grant", "viewer", "--user", "vera", "--project", "default");
  await expect(page.locator("main button.primary")).toBeDisabled();
  await submit(page, { Name: "denied" });
  await expect(page.locator("dialog [role=alert]")).toContainText("editor");
});

/** Computes the TOTP code (RFC 6238) that is a number of time steps ahead. */
function totpCode(secret: string, ahead: number): string {
  const bits = [...secret].map((c) => "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567".indexOf(c).toString(2).padStart(5, "0"));
  const key = Buffer.from(
    bits
      .join("")
      .match(/.{8}/g)!
      .map((byte) => parseInt(byte, 2)),
  );
  const step = Buffer.alloc(8);
  step.writeUInt32BE(Math.floor(Date.now() / 30_000) + ahead, 4);
  const mac = createHmac("sha1", key).update(step).digest();
  return String((mac.readUInt32BE(mac[19] & 15) & 0x7fffffff) % 1e6).padStart(6, "0");
}

test("a user without roles enables TOTP and logs in with it", async ({ page }) => {
  argon("user", "create", "tom", "--password-stdin");
  await page.goto("/account");
  await submit(page, { User: "tom", Password: password });
  await button(page, "Enable TOTP").click();
  const secret = await page.locator("fieldset code").innerText();
  await submit(page, { "Authenticator code": totpCode(secret, 0), "Current password": password });
  await expect(button(page, "Disable TOTP")).toBeVisible();
  await button(page, "Log out").click();
  await submit(page, { User: "tom", Password: password });
  await submit(page, { "Authenticator code": totpCode(secret, 1) });
  await expect(page.getByText("No access yet")).toBeVisible();
  await link(page, "tom").click();
  await perform(page, "Disable TOTP", { "Current password": password });
  await expect(button(page, "Enable TOTP")).toBeVisible();
});

test("markup in a name is shown as text", async ({ page }) => {
  argon("user", "create", "mallory", "--no-password", "--display-name", markup);
  await logInAsAdmin(page);
  await page.goto("/access/users");
  await expectInertMarkup(page);
});

/** Calls the API from a page, and reports whether the page can open a WebSocket. */
function attempt(page: Page, options: { origin: string; token: string; project: string }) {
  return page.evaluate(async ({ origin, token, project }) => {
    const url = `${origin}/argon.v1.ResourceService/CreateResource`;
    const request: RequestInit = {
      method: "POST",
      credentials: "include",
      body: JSON.stringify({ resource: { project: { meta: { name: project } } } }),
      headers: { "Content-Type": "application/json", "Argon-Session": token },
    };
    await Promise.allSettled([fetch(url, request), fetch(url, { ...request, mode: "no-cors" })]);
    const socket = new WebSocket(`${origin.replace("https", "wss")}/ws/argon.v1.MachineService/Console`, [
      "argon.v1",
      `session.${token}`,
    ]);
    return new Promise((resolve) => {
      socket.onopen = () => resolve(true);
      socket.onerror = () => resolve(false);
    });
  }, options);
}

test("another origin cannot call the API, open a WebSocket or frame the console", async ({ page, context }) => {
  await logInAsAdmin(page);
  const { origin } = new URL(page.url());
  const token = await page.evaluate(() => localStorage["argon.session"]);
  expect(await page.evaluate(() => document.cookie)).toBe("");
  const site = createServer((_, response) =>
    response.setHeader("Content-Type", "text/html").end(`<iframe src="${origin}"></iframe>`),
  )
    .listen(0, "127.0.0.1")
    .unref();
  await once(site, "listening");
  const attacker = await context.newPage();
  const blocked = attacker.waitForEvent("requestfailed");
  await attacker.goto(`http://127.0.0.1:${(site.address() as AddressInfo).port}`);
  expect((await blocked).failure()?.errorText).toContain("BLOCKED_BY_RESPONSE");
  expect(await attempt(page, { origin, token, project: "genuine" })).toBe(true);
  expect(await attempt(attacker, { origin, token, project: "forged" })).toBe(false);
  await attempt(page, { origin, token: "", project: "forged-with-cookie" });
  expect(argon("project", "ls")).toContain("genuine");
  expect(argon("project", "ls")).not.toContain("forged");
  site.close();
});
