import { execFileSync } from "node:child_process";
import { AxeBuilder } from "@axe-core/playwright";
import { test as base, expect, type Locator, type Page } from "@playwright/test";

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
export const dev = (...args: string[]) =>
  execFileSync(setting("BINARY"), ["dev", ...args, "--dir", setting("CLUSTER_DIR")]);
export const specOf = (kind: string, name: string) => argon("get", kind, name, "-o", "yaml");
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
export const fact = (page: Page, name: string) => page.locator(`main dt:text-is("${name}") + dd`);
export const expectState = (page: Page, state: string) => expect(page.locator(".page-header .badge")).toHaveText(state);

export async function logInAsAdmin(page: Page) {
  await page.goto(loginLink());
  await expect(page.getByRole("heading", { name: "Overview" })).toBeVisible();
}

/** The text of a control, the files to choose, or the rows to add to a list. */
export type Input = Record<string, string | string[] | Record<string, string>[]>;

async function fillIn(scope: Locator, input: Input) {
  for (const [label, value] of Object.entries(input)) {
    if (typeof value[0] === "object") {
      const list = scope.getByRole("group", { name: label, exact: true });
      for (const row of value as Record<string, string>[]) {
        await list.getByRole("button", { name: "Add" }).last().click();
        await fillIn(list.locator(".entry").last(), row);
      }
      continue;
    }
    const control = scope.getByLabel(label, { exact: true }).first();
    const type = await control.evaluate((element: HTMLInputElement) => {
      for (let at = element.parentElement; at; at = at.parentElement)
        if (at instanceof HTMLDetailsElement) at.open = true;
      return element.type;
    });
    if (type === "select-one") await control.selectOption(value as string);
    else if (type === "file") await control.setInputFiles(value as string[]);
    else if (type === "checkbox") await control.setChecked(!!value);
    else await control.fill(value as string);
  }
}

const topForm = (page: Page) => page.locator("form").last();
const submitButton = (page: Page) => topForm(page).locator("button.primary, button.danger");
export const review = (page: Page) => page.getByRole("region", { name: "Review" });

/** Fills in the topmost form, by label. */
export const fill = (page: Page, input: Input) => fillIn(topForm(page), input);

export async function submit(page: Page, input: Input = {}) {
  await fill(page, input);
  await submitButton(page).click();
}

/** The CLI must know the flags of an equivalent command. A document must lead to a change. */
function checkCommand(command: string) {
  const run = (script: string) =>
    execFileSync("sh", ["-ec", script, setting("BINARY"), setting("SERVER_DIR")], { encoding: "utf8" });
  if (!command.startsWith("printf")) return void run(command.replace(/^argon (.*?)( -- .*)?$/gm, '"$0" $1 --help'));
  if (command.includes('"SECRET"')) return;
  expect(run(`${command.replace("| argon", '| "$0" --dir "$1"')} --dry-run`), command).toMatch(/: (create|change)/);
}

/** Opens an action's dialog, and submits it. If it has a review, it saves after that. */
export async function attempt(page: Page, label: string, input: Input = {}) {
  await button(page, label).click();
  await page.locator("dialog form").waitFor();
  await fill(page, input);
  checkCommand(await page.locator("dialog details code").innerText());
  if ((await submitButton(page).innerText()) === "Review") {
    await submit(page);
    await review(page).or(page.locator("dialog [role=alert]")).waitFor();
  }
  await submit(page);
}

/** Is like attempt, and expects success. It returns the result that the dialog has shown, if any. */
export async function perform(page: Page, label: string, input: Input = {}) {
  await attempt(page, label, input);
  await expect(page.locator("dialog:has(form):not(:has([role=alert]))")).toHaveCount(0);
  expect(await page.locator("dialog [role=alert]").allInnerTexts()).toEqual([]);
  const result = await page.locator("dialog").allInnerTexts();
  if (result.length) await button(page, "Close").click();
  return result.join();
}

/** Waits for the menu's items, which can have the same labels as the page's own buttons. */
export async function openMenu(opener: Locator) {
  await opener.click();
  await opener.page().locator(".menu:popover-open button").first().waitFor();
}

/** Is like perform, for an action in the menu of a row. Without a row, it uses the menu of the page. */
export async function performOn(page: Page, name: string, label: string, input: Input = {}) {
  await openMenu(button(page, name ? `Actions for ${name}` : "More actions"));
  return perform(page, label, input);
}

/** Returns the path of the file that an action downloads. */
export async function downloaded(page: Page, start: () => Promise<unknown>) {
  const [download] = await Promise.all([page.waitForEvent("download"), start()]);
  const path = `${setting("OUTPUT")}/${download.suggestedFilename()}`;
  await download.saveAs(path);
  return path;
}

/** Checks a page with axe, and saves a screenshot. */
export async function inspect(page: Page, name: string) {
  await expectAccessible(page);
  await page.screenshot({ path: `${setting("OUTPUT")}/${name}.png` });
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
