import { execSync } from "node:child_process";
import { defineConfig } from "@playwright/test";

// test/e2e/web_test.go starts a cluster and sets the ARGON_TEST variables.
export default defineConfig({
  testDir: "tests",
  outputDir: process.env.ARGON_TEST_OUTPUT,
  workers: 1,
  reporter: "list",
  timeout: 600_000,
  expect: { timeout: 120_000 },
  use: {
    baseURL: process.env.ARGON_TEST_URL,
    ignoreHTTPSErrors: true,
    actionTimeout: 120_000,
    viewport: { width: 1360, height: 850 },
    launchOptions: {
      executablePath: process.env.CHROMIUM ?? execSync("command -v chromium", { encoding: "utf8" }).trim(),
      args: ["--disable-gpu", "--no-proxy-server"],
    },
  },
});
