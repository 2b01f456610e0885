// Takes the manual's screenshots from `strongroom dev`.
// Usage: node tests/browser/screenshots.js target/debug/strongroom docs/images

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { Tab, launchBrowser, startServer, until } from "./harness.js";

const [program, directory] = process.argv.slice(2);
const data = mkdtempSync(`${tmpdir()}/demo-`);
const server = await startServer(program, ["dev", "--data", data]);
const browser = await launchBrowser();
const tab = await Tab.open(await browser.newContext({ viewport: { width: 1280, height: 860 } }), server.links()[0]);

async function capture(name, colorScheme = "light") {
  await tab.page.locator("#toast:empty").waitFor({ state: "attached" });
  await tab.page.emulateMedia({ colorScheme });
  await tab.page.evaluate("document.activeElement.blur(); scrollTo(0, 0)");
  await tab.page.screenshot({ path: `${directory}/ui-${name}.png`, caret: "initial" });
}

const { page } = tab;
const PROBLEM = "Namespace payments was deleted";

await tab.go("/clusters/prod-eu");
await tab.press("Run drill");
await tab.see("Succeeded", "#task");
await page.locator("#timeline .periods .deletion").first().waitFor();
await capture("cluster");

await tab.go("/backups/prod-eu@5?item=kubernetes/apps/Deployment/berths/api");
await capture("browse");
await tab.press("History");
await tab.field("Old version").selectOption("prod-eu@1");
await tab.press("Compare");
await tab.see("spec.replicas");
await capture("history", "dark");

await tab.go("/changes?selector=env=prod");
await tab.see("payments", "main");
await page.locator("progress").waitFor({ state: "detached" });
await capture("changes", "dark");

await tab.go("/");
await page.locator("[role=search] input").first().fill("gateway");
await page.keyboard.press("Enter");
await page.locator('a[href*="Deployment/payments/gateway"]').first().waitFor();
await page.locator("progress").waitFor({ state: "detached" });
await capture("search");

await tab.go("/");
await tab.see(PROBLEM, ".problems");
await until("the tiles' timelines", async () => (await page.locator(".tile .periods").count()) === (await page.locator(".tile").count()));
await capture("fleet");
await page.locator(".problems > li").filter({ hasText: PROBLEM }).getByRole("link", { name: /^Restore/ }).first().click();
await tab.see("Review the restore", "h1");
await capture("restore");

for (const [link, name] of [["Audit log", "audit"], ["Report", "report"]]) {
  await tab.press(link);
  await capture(name);
}

await browser.close();
server.child.kill("SIGINT");
await server.exited;
rmSync(data, { recursive: true });
