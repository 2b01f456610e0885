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
  await tab.field("Backup number").fill("99");
  await tab.field("Until").fill(new Date(Date.now() + 864e6).toISOString().slice(0, 10));
  await tab.press("Place hold");
  await tab.see("Cluster harbour has no backup 99", "[role=alert]");
  await tab.field("Backup number").fill("1");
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
  await tab.see(/env=lab\s+quay/, "#clusters");
  await tab.idle();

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

  // A file that still exists is not "present" in a search for text that it no longer has.
  writeFileSync(files[0], "image: old\n");
  writeFileSync(files[1], "image: old\n");
  await backUp();
  writeFileSync(files[0], "image: new\n");
  await backUp();
  await tab.go("/search?in=contents&q=image:+old");
  await tab.see(/Present\s+file-1.*Text removed\s+file-0/s, "#results");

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
  assert.match(await page.locator("tbody tr").first().innerText(), /admin.*harbour@1/);
  await tab.audit("audit");
  await tab.press("Report");
  await tab.audit("report");
  const [download] = await Promise.all([page.waitForEvent("download"), tab.press("Download printable report")]);
  assert.match(readFileSync(await download.path(), "utf8"), /Backup report.*harbour/s);

  // In a large fleet, equal problems share a row below the loss, and the clusters are a paged table.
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
  await tab.see(/^Data is missing in harbour, and \d+ of 200 clusters are not protected$/, ".headline h2");
  await tab.see(/Restore from harbour@/, ".card > .problems > li:first-child");
  await tab.see(/199 clusters.*and 195 more/s, ".card > .problems");
  await tab.audit("large-fleet");
  await page.setViewportSize({ width: 1440, height: 900 });
  assert.equal(await page.locator(".clusters tbody tr").count(), 25);

  // The table starts with the loss, and keeps its order and its filters from page to page.
  const names = () => page.locator(".clusters tbody th").allInnerTexts();
  await tab.see(/harbour.*Data missing.*ago RPO 2h.*env=prod/s, ".clusters tbody tr:first-child");
  await tab.press("Cluster");
  assert.deepEqual((await names()).slice(0, 2), ["edge-0", "edge-1"]);
  await tab.press("Cluster");
  assert.deepEqual((await names()).slice(0, 2), ["quay", "harbour"]);
  await tab.press("env=prod");
  await tab.press("Next");
  await tab.see("26–50 of 100", "#clusters:focus");
  await tab.press("100");
  assert.deepEqual([(await names()).length, (await names())[0]], [100, "harbour"]);
  await tab.press("Backup age");
  await tab.press("Backup age");
  assert.equal((await names()).at(-1), "harbour");
  await tab.press("195 more");
  await tab.see("1–25 of 199", "#clusters");
  await cli("cluster revoke edge-7");
  await tab.press("Clear filters");
  await tab.press("Revoked 1");
  assert.deepEqual(await names(), ["edge-7"]);
});
