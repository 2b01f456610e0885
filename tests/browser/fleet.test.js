// The fleet and cluster pages, the actions of each role, and names that look like markup.

import assert from "node:assert/strict";
import { generateKeyPairSync } from "node:crypto";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { Tab } from "./harness.js";
import { backUp, cli, fixture, openUi, scenario } from "./scenario.js";

const MARKUP = `"'><img id=injected src=x onerror=alert(1)>`;

await scenario(async () => {
  const files = Array.from({ length: 120 }, (_, index) => `${fixture.source}/file-${index}`);
  for (const file of [...files, `${fixture.source}/${MARKUP}.html`]) writeFileSync(file, `${MARKUP}\n`);
  writeFileSync("policy.yaml", "policies: [{name: production, clusters: {env: prod}, rpo: 2h}]");
  await cli("policy apply policy.yaml");
  const tab = await openUi(fixture.admin, "--kek", fixture.kek);
  const { page } = tab;

  await tab.press(/^harbour/);
  await tab.see("No backups yet");
  await tab.see(/2h\s*production, line 1/);
  await tab.press("Back up now");
  await tab.see(/Succeeded.*harbour@1/s, "#task");
  await tab.press("Run drill");
  await tab.see("Passed", "#backups");
  await page.getByText("Protect a backup from pruning").press("Enter");
  await tab.field("Backup number").fill("1");
  await tab.field("Until").fill(new Date(Date.now() + 864e6).toISOString().slice(0, 10));
  await tab.press("Place hold");
  await tab.see("On hold", "#backups");
  await tab.audit("cluster");

  // A new cluster appears without a reload, and without disturbing the input.
  await tab.press("Fleet");
  await tab.see("The only cluster is protected");
  await tab.field("Cluster name").pressSequentially("qu");
  await cli(`cluster register quay --label env=lab --signing-key ${(await cli("agent init --dir quay")).signing_public_key}`);
  await tab.see(/env=lab\s+quay/, "#clusters");
  await tab.see("1 of 2 clusters");
  assert.equal(await page.locator(":focus").inputValue(), "qu");
  await tab.audit("fleet");
  await tab.field("Cluster name").clear();
  await tab.field("Labels").fill("env in (");
  await tab.press("Filter");
  await tab.see("labels", "[role=alert]");
  assert.equal(await tab.field("Labels").inputValue(), "env in (");
  await tab.field("Labels").fill("env=prod");
  await tab.press("Filter");
  await tab.go(page.url());
  assert.deepEqual(await page.locator(".tile strong").allInnerTexts(), ["harbour"]);
  await page.goBack();

  await tab.press(/^quay/);
  await tab.press("Back up now");
  await tab.press("Tasks");
  await tab.audit("tasks");
  await tab.press(/^Backup task/);
  await tab.audit("task");
  await tab.press("Cancel pending runs");
  await tab.see("Canceled", "#runs");

  // Names and contents stay text on every page that shows them.
  writeFileSync(`${fixture.source}/${MARKUP}.html`, `</textarea></title>${MARKUP}\n`);
  await backUp();
  await tab.go("/backups/harbour");
  await tab.press("Next");
  await tab.see("101–121 of 121");
  for (const link of [/img id=/, "History", "Restore this version", "Change options", "Changes"]) {
    await tab.press(link);
    await page.locator("progress").waitFor({ state: "detached" });
    await tab.see(MARKUP, "main");
    assert.equal(await page.locator("#injected").count(), 0);
  }

  for (const file of files) rmSync(file);
  await backUp();
  await cli("cluster delete quay", fixture.second);
  await tab.press("Findings");
  await tab.see("source-mass-deletion");
  await tab.audit("findings");

  // A viewer without a grant sees everything except contents, and is offered no actions.
  const viewer = await openUi(fixture.viewer);
  for (const [path, text] of [["/clusters/harbour", "Not protected"], ["/findings", "mass-deletion"], ["/pending", "quay"], ["/backups/harbour@1", "access grant viewer --cluster harbour"]]) {
    await viewer.go(path);
    await viewer.see(text);
    assert.equal(await viewer.page.locator("main [method=post] button").count(), 0, path);
  }
  await viewer.lacks(/file-1/);
  await viewer.audit("no-key");
  Tab.last = tab;

  await tab.press(/^Clear source-mass-deletion/);
  assert.doesNotMatch(JSON.stringify(await cli("finding list")), /source-mass-deletion/);
  await tab.press("Pending changes");
  await tab.see("Delete cluster quay");
  await tab.audit("pending");
  await tab.press("Approve");
  await tab.see("approved by admin");
  await tab.press("Cancel change");
  await tab.see("No pending changes");

  await tab.press("Audit log");
  await tab.field("Action").fill("hold-point");
  await tab.press("Filter");
  assert.match(await page.locator("tbody tr").innerText(), /admin.*harbour@1/);
  await tab.audit("audit");
  await tab.press("Report");
  await tab.audit("report");
  const [download] = await Promise.all([page.waitForEvent("download"), tab.press("Download printable report")]);
  assert.match(readFileSync(await download.path(), "utf8"), /Backup report.*harbour/s);

  // In a large fleet, equal problems share a row below the loss, and the page fits on two screens.
  for (const file of files) writeFileSync(file, "back\n");
  await backUp();
  for (const file of files) rmSync(file);
  await backUp();
  for (let index = 0; index < 198; index++) {
    const key = Buffer.from(generateKeyPairSync("ed25519").publicKey.export({ format: "jwk" }).x ?? "", "base64url").toString("hex");
    await cli(`cluster register edge-${index} --label env=${index % 2 ? "prod" : "lab"} --signing-key ${key}`);
  }
  await page.setViewportSize({ width: 1440, height: 900 });
  await tab.go("/");
  await tab.see(/Data is missing in harbour\. \d+ of 200/, ".headline");
  await tab.see(/Restore from harbour@/, ".card > .problems > li:first-child");
  await tab.see(/199 clusters.*and 190 more/s, ".card > .problems");
  assert.equal(await page.locator(".tile").count(), 200);
  await tab.audit("large-fleet");
  await page.setViewportSize({ width: 1440, height: 900 });
  const height = await page.evaluate("document.documentElement.scrollHeight");
  assert.ok(height <= 1800, `the page is ${height} pixels high`);
});
