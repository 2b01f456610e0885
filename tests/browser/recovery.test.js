// Finishes restores in the UI: a Secret within its click budget, chosen items, readiness and undo.

import assert from "node:assert/strict";
import { existsSync, readdirSync, writeFileSync } from "node:fs";
import { kube } from "./kubernetes.js";
import { backUp, fixture, openUi, scenario } from "./scenario.js";

const SHOP = "/api/v1/namespaces/shop";
const API = "/apis/apps/v1/namespaces/shop/deployments/api";
const DEPLOYMENT = { apiVersion: "apps/v1", kind: "Deployment" };

const setPassword = (password) => kube("PATCH", `${SHOP}/secrets/db`, { apiVersion: "v1", kind: "Secret", data: { password: btoa(password) } });
const password = async () => atob((await kube("GET", `${SHOP}/secrets/db`)).data.password);
const setColor = (name, color) => kube("PATCH", `${SHOP}/configmaps/${name}`, { apiVersion: "v1", kind: "ConfigMap", data: { color } });
const color = async (name) => (await kube("GET", `${SHOP}/configmaps/${name}`)).data?.color;

await scenario(async () => {
  await kube("PATCH", SHOP, { apiVersion: "v1", kind: "Namespace" });
  const labels = { app: "api" };
  const template = { metadata: { labels }, spec: { containers: [{ name: "api", image: "api" }] } };
  await kube("PATCH", API, { ...DEPLOYMENT, spec: { replicas: 2, selector: { matchLabels: labels }, template } });
  await Promise.all([setColor("web", "teal"), setColor("jobs", "teal")]);
  const backups = [];
  for (const value of ["hunter-1", "hunter-2", "hunter-3"]) {
    await setPassword(value);
    backups.push(await backUp());
  }
  let tab = await openUi(fixture.admin, "--kubeconfig", `${fixture.server}/admin.kubeconfig`);
  const confirm = (button, name = "test") => tab.field("To confirm").fill(name).then(() => tab.press(button));
  const preview = (button) => tab.press(button).then(() => tab.see("Review the", "h1"));

  // From the first page, five clicks overwrite the Secret with an earlier version.
  const { page } = tab;
  await page.locator("[role=search] input").first().click();
  await page.keyboard.type("db");
  await page.keyboard.press("Enter");
  await page.locator('a[href*="/history?"][href*="Secret/shop/db"]').first().click();
  await page.getByRole("row").filter({ hasText: backups[1] }).getByRole("link", { name: "Restore this version" }).click();
  await tab.field("To confirm").click();
  await page.keyboard.type("test");
  await tab.control("Start restore").click();
  await tab.see("Restore complete", "h1");
  assert.equal(await password(), "hunter-2");

  // An undo makes only the changes of its preview.
  await tab.lacks(/strongroom undo/);
  await preview("Undo");
  await tab.see(/Revert\s*Secret shop\/db.*data.password: differs/s, ".list");
  await tab.audit("undo");
  await confirm("Start undo", "harbour");
  await tab.see("was not started");
  await setPassword("hotfix");
  await confirm("Start undo");
  await tab.see("has changed since the preview");
  assert.equal(await password(), "hotfix");
  await preview("Preview again");
  assert.equal(await tab.control("Start undo").count(), 0);
  await preview("Save and undo them too");
  await confirm("Start undo");
  await tab.see("Undo complete", "h1");
  assert.equal(await password(), "hunter-3");

  // An address only fills in the form, and Back keeps the input.
  await Promise.all([setColor("web", "gold"), setColor("jobs", "gold"), kube("DELETE", API)]);
  await tab.go(`/restores?cluster=harbour&at=${backups[2]}&namespace=shop`);
  await tab.see(/From harbour@\d+ into test.*Undone/s, "#jobs");
  await tab.field("Rename namespaces").fill("shop=copy");
  await page.getByText("More options").click();
  await tab.audit("restore-form");
  await preview("Preview restore");
  await page.goBack();
  assert.equal(await tab.field("Rename namespaces").inputValue(), "shop=copy");
  await tab.field("Rename namespaces").fill("");
  await preview("Preview restore");
  await tab.audit("conflict");
  await preview("Overwrite them");

  // An unchecked item needs a new preview, and is not written.
  await tab.field("ConfigMap shop/jobs").uncheck();
  assert.equal(await tab.control("Start restore").count(), 0);
  await tab.audit("selection");
  await preview("Update preview");
  await tab.see(/Left out\s*ConfigMap shop\/jobs/, ".list");
  await confirm("Start restore");

  // The API server has no controllers, so the Deployment is ready only when its status is written.
  await tab.see(/Waiting\s*Deployment shop\/api/, "#readiness");
  assert.deepEqual([await color("web"), await color("jobs")], ["teal", "gold"]);
  await tab.audit("readiness");
  const setAvailable = async (available) => {
    const { generation } = (await kube("GET", API)).metadata;
    const status = { observedGeneration: generation, replicas: 2, updatedReplicas: 2, readyReplicas: available, availableReplicas: available };
    await kube("PATCH", `${API}/status`, { ...DEPLOYMENT, metadata: { name: "api" }, status });
  };
  await setAvailable(1);
  await tab.see("1 of 2 pods are available", "#readiness");
  await setAvailable(2);
  await tab.see("Restore complete", "h1");
  await tab.see("1 of 1 ready", "#readiness");

  await kube("DELETE", API);
  await tab.press("Restore again");
  await preview("Preview restore");
  await confirm("Start restore");
  await tab.press("Stop waiting");
  await tab.see("Restored, but not ready", "h1");
  await preview("Undo");
  await confirm("Start undo");
  await tab.see("Undo complete", "h1");
  assert.equal((await kube("GET", API)).code, 404);

  // Without a cluster, objects become YAML files in a new directory.
  writeFileSync("empty.kubeconfig", JSON.stringify({ apiVersion: "v1", kind: "Config", contexts: [] }));
  tab = await openUi(fixture.admin, "--kubeconfig", "empty.kubeconfig");
  await tab.go(`/backups/${backups[2]}?item=kubernetes/core/Secret/shop/db`);
  await tab.page.getByRole("link", { name: /^Restore this/ }).click();
  await tab.see("Secrets are left out", ".decision");
  await tab.lacks(/failed|--include-secrets/);
  await tab.go(`/backups/${backups[2]}?folder=kubernetes/shop`);
  await preview("Restore this folder");
  await preview("Include Secrets");
  await tab.lacks(/hunter|aHVudGVy/);
  await tab.field(/jobs/).uncheck();
  await preview("Update preview");
  assert.ok(!existsSync("restored"));
  await confirm("Start restore", backups[2]);
  await tab.see("Restore complete", "h1");
  await tab.see(/Created.*web\.yaml/s, "#plan li");
  const files = readdirSync(`restored/${backups[2]}`, { recursive: true }).join();
  assert.deepEqual([/web/, /db/, /jobs/].map((name) => name.test(files)), [true, true, false], files);
});
