import { execFileSync } from "node:child_process";
import { AxeBuilder } from "@axe-core/playwright";
import { test as base, expect, type Page } from "@playwright/test";

export const password = "correct horse battery";
export const markup = "<img/src=x/onerror=alert(1)>";

export function setting(name: string): string {
  const value = process.env[`ARGON_TEST_${name}`];
  if (!value) throw new Error(`ARGON_TEST_${name} is not set: see web/README.md`);
  return value;
}

/** Runs the CLI on the admin socket of the first server. The password is on its standard input. */
export const argon = (...args: string[]) =>
  execFileSync(setting("BINARY"), ["--dir", setting("SERVER_DIR"), ...args], {
    encoding: "utf8",
    input: password,
    stdio: "pipe",
  });
export const killServer = (name: string) =>
  execFileSync(setting("BINARY"), ["dev", "kill", name, "--dir", setting("CLUSTER_DIR")]);
export const loginLink = () => /\/login#link=\S+/.exec(argon("web"))![0];

export function createUser(name: string, role: string) {
  argon("user", "create", name, "--password-stdin");
  argon("role", "grant", role, "--user", name, "--project", "default");
}

/** Every test fails on an uncaught error, a script dialog, a CSP violation or a request to another host. */
export const test = base.extend({
  page: async ({ page, baseURL }, use) => {
    const problems: string[] = [];
    const checkHost = (url: string) =>
      /^(data|blob):/.test(url) || new URL(url).host === new URL(baseURL!).host || problems.push(`request to ${url}`);
    page.on("request", (request) => checkHost(request.url()));
    page.on("websocket", (socket) => checkHost(socket.url()));
    page.on("pageerror", (error) => problems.push(String(error.stack)));
    page.on("console", (message) => /Content.Security.Policy/.test(message.text()) && problems.push(message.text()));
    page.on("dialog", (dialog) => {
      if (dialog.type() !== "beforeunload") problems.push(`dialog: ${dialog.message()}`);
      void dialog.accept();
    });
    await use(page);
    expect(problems).toEqual([]);
  },
});

export const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true }).last();
export const link = (page: Page, name: string) => page.getByRole("link", { name, exact: true }).last();
export const row = (page: Page, name: string) =>
  page.getByRole("row").filter({ has: page.getByText(name, { exact: true }) });
export const fact = (page: Page, name: string) => page.locator(`dt:text-is("${name}") + dd`);
export const expectState = (page: Page, state: string) => expect(page.locator(".page-header .badge")).toHaveText(state);

export async function logInAsAdmin(page: Page) {
  await page.goto(loginLink());
  await expect(page.getByRole("heading", { name: "Overview" })).toBeVisible();
}

/** Fills in the topmost form, by label. */
export async function fill(page: Page, input: Record<string, string>) {
  for (const [label, value] of Object.entries(input)) {
    const control = page.locator("form").last().getByLabel(label, { exact: true });
    const type = await control.evaluate((element: HTMLInputElement) => element.type);
    if (type === "select-one") await control.selectOption(value);
    else if (type === "file") await control.setInputFiles(value);
    else if (type === "checkbox") await control.check();
    else await control.fill(value);
  }
}

export async function submit(page: Page, input: Record<string, string> = {}) {
  await fill(page, input);
  await page.locator("form").last().locator("button.primary, button.danger").click();
}

/** Opens an action's dialog, submits it and expects success. The CLI must know the flags of the equivalent command. */
export async function perform(page: Page, label: string, input: Record<string, string> = {}) {
  await button(page, label).click();
  await fill(page, input);
  const command = await page.locator("dialog details code").innerText();
  execFileSync("sh", ["-ec", command.replace(/^argon (.*?)( -- .*)?$/gm, '"$0" $1 --help'), setting("BINARY")]);
  await submit(page);
  await expect(page.locator("dialog:not(:has([role=alert]))")).toHaveCount(0);
  expect(await page.locator("dialog [role=alert]").allInnerTexts()).toEqual([]);
}

export async function expectAccessible(page: Page) {
  const { violations } = await new AxeBuilder({ page }).setLegacyMode().analyze();
  const serious = violations.filter((v) => v.impact === "serious" || v.impact === "critical");
  expect
    .soft(
      serious.map((v) => `${v.id}: ${v.nodes[0].html} ${v.nodes[0].failureSummary}`),
      page.url(),
    )
    .toEqual([]);
}

export async function expectInertMarkup(page: Page) {
  await expect(page.locator("main")).toContainText(markup);
  await expect(page.locator("main img")).toHaveCount(0);
}
