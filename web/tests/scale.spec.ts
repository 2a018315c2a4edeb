import { createHash } from "node:crypto";
import { appendFileSync, createReadStream, truncateSync, writeFileSync } from "node:fs";
import { create, toBinary } from "@bufbuild/protobuf";
import { encodeEnvelope } from "@connectrpc/connect/protocol";
import { expect } from "@playwright/test";
import { MachineState } from "../src/gen/argon/v1/machine_pb";
import { WatchClusterResponseSchema } from "../src/gen/argon/v1/watch_service_pb";
import { expectInertMarkup, link, logInAsAdmin, markup, perform, row, test } from "./fixtures";

/** Encodes a watch stream with simulated machines, whose guest agents report markup. */
function simulatedStream(length: number) {
  const objects = Array.from({ length }, (_, i) => {
    const name = `vm-${String(i).padStart(5, "0")}`;
    const machine = {
      meta: { id: name, name, labels: { tier: "web" } },
      spec: { cpus: 2, memoryBytes: 1n << 30n, networks: [{ addresses: [`10.0.${i >> 8}.${i & 255}`] }] },
      status: {
        state: MachineState.RUNNING,
        assignedServerId: "s1",
        serverName: "s1",
        volumeNames: [name],
        guest: { hostname: markup, os: markup, addresses: [markup] },
      },
    };
    return { id: name, view: { case: "machine" as const, value: machine } };
  });
  return Buffer.from(
    encodeEnvelope(
      0,
      toBinary(WatchClusterResponseSchema, create(WatchClusterResponseSchema, { objects, synced: true })),
    ),
  );
}

/** Runs in the page. It scrolls to the end of the table, and returns the longest frame in milliseconds. */
async function scrollThrough(table: Element) {
  let longest = 0;
  for (let step = 1; step <= 200; step++) {
    const start = performance.now();
    table.scrollTop = (table.scrollHeight * step) / 200;
    await new Promise(requestAnimationFrame);
    longest = Math.max(longest, performance.now() - start);
  }
  return Math.round(longest);
}

test("10,000 machines with hostile guest agents", async ({ page }) => {
  await logInAsAdmin(page);
  const body = simulatedStream(10_000);
  let sent = 0;
  await page.route("**/WatchCluster", async (route) => {
    if (sent) return; // The reconnect stays pending.
    sent = Date.now();
    await route.fulfill({ body, contentType: "application/connect+proto" });
  });
  await page.goto("/machines");
  await page.waitForFunction(() => document.querySelector("tbody a"));
  console.log(`rendered ${Date.now() - sent} ms after the data was sent`);
  console.log(`longest frame while scrolling: ${await page.locator(".table").evaluate(scrollThrough)} ms`);
  await expect(link(page, "vm-09999")).toBeInViewport();
  expect(await page.locator("tr").count()).toBeLessThan(60);
  await page.getByRole("searchbox").fill("vm-04242");
  await link(page, "vm-04242").click();
  await expectInertMarkup(page);
});

/** Runs in the page. The DevTools protocol copies every request body to Playwright, unless the body is a Blob. */
function sendBodiesAsBlobs() {
  const send = window.fetch;
  window.fetch = (url, init) => send(url, { ...init, body: new Blob([init?.body as BlobPart]) });
}

test("an upload of more than 4 GiB resumes after a reload", async ({ page }, info) => {
  info.setTimeout(1_800_000);
  const path = info.outputPath("large.raw");
  writeFileSync(path, "start");
  truncateSync(path, 2 ** 32);
  appendFileSync(path, Buffer.alloc(1 << 20, "end"));
  const hash = createHash("sha256");
  for await (const chunk of createReadStream(path, { highWaterMark: 1 << 22 })) hash.update(chunk);
  const input = { Name: "large", Type: "raw", "SHA-256": hash.digest("hex"), File: path };
  await page.addInitScript(sendBodiesAsBlobs);
  await logInAsAdmin(page);
  await page.goto("/storage/images");
  await perform(page, "Upload image", input);
  await expect(page.getByRole("progressbar")).toHaveAttribute("aria-valuenow", /[1-9]/);
  await page.reload();
  await perform(page, "Upload image", input);
  await expect(page.getByRole("progressbar")).toHaveCount(1);
  await expect(page.getByRole("progressbar")).toHaveCount(0, { timeout: 0 });
  await expect(row(page, "large")).toContainText("4 GiB");
});
