// From a deleted namespace on the first page to its restore, and the timeline that shows the deletion.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { until } from "./harness.js";
import { backUp, cli, fixture, openUi, scenario } from "./scenario.js";

const PAYMENTS = "/api/v1/namespaces/payments";
const MAPS = Array.from({ length: 12 }, (_, index) => `${PAYMENTS}/configmaps/ledger-${index}`);
const { clusters, users } = JSON.parse(readFileSync(`${fixture.server}/admin.kubeconfig`, "utf8"));

async function kube(method, path, object) {
  const headers = { authorization: `Bearer ${users[0].user.token}`, "content-type": "application/json", connection: "close" };
  return (await fetch(clusters[0].cluster.server + path, { method, headers, body: object && JSON.stringify(object) })).json();
}
const configMap = (path, version) => ({ metadata: { name: path.split("/").at(-1) }, data: { version } });

await scenario(async () => {
  await Promise.all(MAPS.map((path) => kube("POST", `${PAYMENTS}/configmaps`, configMap(path, "old"))));
  await backUp();
  await kube("PUT", MAPS[0], configMap(MAPS[0], "last"));
  const last = await backUp();

  // No controller runs, so the test finishes the deletion. One backup has the namespace terminating.
  await kube("DELETE", PAYMENTS);
  await backUp();
  await kube("DELETE", `${PAYMENTS}/configmaps`);
  await kube("PUT", `${PAYMENTS}/finalize`, { ...(await kube("GET", PAYMENTS)), spec: { finalizers: [] } });
  await until("the deletion", async () => (await kube("GET", PAYMENTS)).code === 404);
  await backUp();

  // Without a key, the loss has no name and no restore button.
  const viewer = await openUi(fixture.viewer);
  await viewer.see("Get access", ".problems");
  await viewer.lacks(/payments/);
  await viewer.page.close();

  const tab = await openUi(fixture.admin, "--kubeconfig", `${fixture.server}/admin.kubeconfig`);
  const { page } = tab;
  await tab.see(/Namespace payments was deleted at \d\d:\d\d/, ".problems");
  assert.equal(await tab.control("Restore namespace payments").count(), 1);
  assert.doesNotMatch(await page.locator(".problems li", { hasText: "payments" }).innerText(), /strongroom/);
  await page.locator(".tile .periods .deletion").first().waitFor();
  await tab.audit("problems");

  await page.locator(".problems").getByRole("link", { name: "harbour", exact: true }).first().click();
  await tab.see(new RegExp(`Namespace payments was deleted.*after ${last}`), "#timeline");
  await tab.see("15 minutes", "#timeline [aria-current]");
  assert.equal(await page.locator(".periods .gap").count(), 0);
  await tab.audit("timeline");
  await tab.press("30 days");
  await tab.see("30 days", "#timeline [aria-current]");
  await page.locator(".periods [tabindex='0']").press("Home");
  assert.equal(await page.locator(".periods a:first-of-type:focus").count(), 1);
  await page.keyboard.press("End");
  await page.keyboard.press("Enter");
  await tab.see(/^harbour@/, "h1");

  await tab.go("/clusters/harbour");
  await tab.field("Go to a point in time").fill("2001-01-01");
  await tab.press("Open backup");
  await page.locator("#form-error").waitFor();
  await tab.field("Go to a point in time").fill((await cli(`backup show ${last}`)).committed);
  await tab.press("Open backup");
  await tab.see(last, "h1");
  await tab.lacks(/origin: unverified/i);
  // The grant names the signing key, so nothing has to be pinned.
  await tab.lacks(/not pinned/i);

  await tab.go("/clusters/harbour/history?item=kubernetes/core/ConfigMap/payments/ledger-0");
  assert.equal(await page.locator("#origin").count(), 0);
  await page.setViewportSize({ width: 390, height: 900 });
  const { x, width } = await tab.control("Restore this version").first().boundingBox();
  assert.ok(x + width <= 390, `the button ends at ${x + width} pixels`);
  await page.setViewportSize({ width: 1280, height: 900 });

  // Backups, and the leases for browsing and searching, are hidden at first.
  const reads = page.getByRole("row", { name: /open-read-lease \S+ read |read-bundle/ });
  const routine = page.getByRole("row", { name: /commit-point|replace-wraps/ });
  await tab.press("Audit log");
  await tab.see("grant-access", "tbody");
  assert.equal((await reads.count()) + (await routine.count()), 0);
  await tab.field("Include routine events").check();
  await tab.press("Filter");
  await reads.first().waitFor();
  await routine.first().waitFor();

  await tab.go("/runbooks/lost-coordinators");
  await tab.press("Full disks");
  await tab.see("df -i", "pre");
  await tab.audit("runbook");

  // The search finds the deleted objects, and skips the backup in which their namespace is terminating.
  await page.keyboard.type("/PAYM");
  await page.keyboard.press("Enter");
  await tab.see(new RegExp(`Deleted\\s*Namespace payments.*last in ${last}`, "s"), "#results li:first-child");
  await tab.audit("search");
  await tab.field("Text").fill("ledger-1");
  await tab.field("Kinds").fill("cm");
  await tab.field("Only deleted").check();
  await tab.press("Search");
  await tab.see(/^3 results$/, "h2");
  const previews = async (button, included, excluded) => {
    await tab.press(button);
    await tab.see("Review the restore", "h1");
    await tab.see(last, ".route");
    await tab.see(included, "#plan");
    if (excluded) await tab.lacks(excluded);
  };
  await previews("Restore ConfigMap payments/ledger-10 in harbour", "ledger-10", /ledger-11/);
  await tab.go("/search?q=version: last");
  await tab.see("No results in names");
  await tab.press("Search contents");
  await tab.see(/ConfigMap payments\/ledger-0.*data.version: last.*first seen.*gone /s, "#results li");
  await tab.audit("search-contents");
  await tab.go("/changes?q=ledger-10");
  await previews("Restore ConfigMap payments/ledger-10 in harbour", "ledger-10", /ledger-11/);
  await tab.go("/clusters/harbour/history?item=kubernetes/core/Namespace/payments");
  await previews("Restore with contents", "ledger-11");

  // Changes shows the deletion as one row, and Back returns to the same position.
  await tab.press("Changes");
  await tab.see(/Namespace payments with 12 objects/, "#deletions");
  assert.equal(await page.locator("#feed li", { hasText: "Deleted" }).count(), 1);
  await tab.audit("deleted-namespace");
  await page.setViewportSize({ width: 1280, height: 400 });
  const change = tab.control("ConfigMap payments/ledger-9");
  await change.scrollIntoViewIfNeeded();
  const position = await page.evaluate("scrollY");
  assert.ok(position > 0);
  await change.click();
  await tab.see("ledger-9", "h1");
  await page.goBack();
  await tab.see("Changes", "h1");
  assert.equal(await page.evaluate("scrollY"), position);
  await page.setViewportSize({ width: 1280, height: 900 });
  await previews("Restore namespace payments in harbour", "ledger-11");
  for (const [query, rows] of [["q=ledger-0", 3], ["q=ledger-0&deleted=on", 1], ["q=ledger-0&kind=secret", 0],
    [`q=ledger-0&until=${encodeURIComponent((await cli(`backup show ${last}`)).committed)}`, 2]]) {
    await tab.go(`/changes?${query}`);
    await page.locator("progress").waitFor({ state: "detached" });
    assert.equal(await page.locator("#feed .list > li").count(), rows, query);
  }

  // The newest backup lacks the namespace, so its preview offers its deletion as a button.
  await tab.go("/restores?cluster=harbour&namespace=payments");
  await tab.press("Preview restore");
  await tab.see("Choose what to restore", "h1");
  await tab.lacks(/run: strongroom/);
  await previews(/^Preview: /, "ledger-11");
  await tab.lacks(/cluster pin/);

  // The restore takes at most four clicks from the first page, including the one into the field.
  await tab.go("/");
  await page.evaluate("clicks = 0; addEventListener('click', (event) => { clicks += event.isTrusted; }, true)");
  await tab.control("Restore namespace payments").click();
  await tab.see("Review the restore", "h1");
  await tab.see(last, ".route");
  await tab.field("To confirm").click();
  await page.keyboard.type("test");
  await tab.control("Start restore").click();
  await tab.see("Restore complete");
  assert.ok((await page.evaluate("clicks")) <= 4);
  const versions = await Promise.all(MAPS.map(async (path) => (await kube("GET", path)).data.version));
  assert.deepEqual(versions, ["last", ...Array(MAPS.length - 1).fill("old")]);
});
