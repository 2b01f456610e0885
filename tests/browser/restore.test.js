// Browses, compares and restores Kubernetes objects with a personal key.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:https";
import { json } from "node:stream/consumers";
import { Tab, until } from "./harness.js";
import { kube, serverFile } from "./kubernetes.js";
import { backUp, cli, fixture, openUi, run, scenario } from "./scenario.js";

const SHOP = "/api/v1/namespaces/shop";
/** The Secret's values, as text and in base64. */
const SECRET = /hunter|aHVudGVy/;
const setPassword = (password) =>
  kube("PATCH", `${SHOP}/secrets/db`, { apiVersion: "v1", kind: "Secret", metadata: { annotations: { copy: password } }, data: { password: btoa(password) } });
const password = async () => atob((await kube("GET", `${SHOP}/secrets/db`)).data.password);
const setColor = (color) => kube("PATCH", `${SHOP}/configmaps/web`, { apiVersion: "v1", kind: "ConfigMap", data: { color } });

/** Starts an admission webhook for the ConfigMaps in `shop`, which awaits `decide`. */
async function startWebhook(decide) {
  const server = createServer({ key: serverFile("server.key"), cert: serverFile("server.pem") }, async (incoming, outgoing) => {
    const { request, ...review } = await json(incoming);
    const response = { uid: request.uid, allowed: await decide(request.dryRun), status: { message: "change freeze" } };
    outgoing.setHeader("content-type", "application/json").end(JSON.stringify({ ...review, response }));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  await kube("PATCH", "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations/freeze", {
    apiVersion: "admissionregistration.k8s.io/v1",
    kind: "ValidatingWebhookConfiguration",
    webhooks: [{
      name: "freeze.example.com", sideEffects: "None", admissionReviewVersions: ["v1"], timeoutSeconds: 30,
      clientConfig: { url: `https://127.0.0.1:${server.address().port}`, caBundle: serverFile("ca.pem").toString("base64") },
      namespaceSelector: { matchLabels: { "kubernetes.io/metadata.name": "shop" } },
      rules: [{ apiGroups: [""], apiVersions: ["v1"], resources: ["configmaps"], operations: ["CREATE", "UPDATE"] }],
    }],
  });
}

await scenario(async () => {
  await kube("PATCH", SHOP, { apiVersion: "v1", kind: "Namespace" });
  const backups = [];
  for (const color of ["teal", "plum", "gold"]) {
    await Promise.all([setPassword(`hunter-${color}`), setColor(color)]);
    backups.push(await backUp());
  }
  let tab = await openUi(fixture.admin, "--kubeconfig", `${fixture.server}/admin.kubeconfig`);
  const [server, context] = [tab.server, tab.page.context()];
  const preview = () => tab.press("Preview restore").then(() => tab.see("Review the restore"));
  const confirm = (name = "test") => tab.field("To confirm").fill(name).then(() => tab.press("Start restore"));
  const reveals = async () => JSON.stringify(await cli("audit list --action reveal-secret"));

  for (const link of [/^harbour/, backups[2], "shop"]) await tab.press(link);
  await tab.audit("folder");
  for (const link of ["Secret", "db"]) await tab.press(link);
  await tab.see("password: (hidden)");
  await tab.lacks(SECRET);
  assert.doesNotMatch(await reveals(), /harbour/);
  await tab.press("Reveal values");
  await tab.see("password: hunter-gold");
  await tab.audit("item");
  assert.match(await reveals(), /"root".*harbour/);
  assert.doesNotMatch(await reveals(), /shop|Secret|\bdb\b/);
  await tab.go(tab.page.url());
  await tab.lacks(SECRET);

  await tab.field("Also search contents").check();
  for (const [query, results] of [["hunter", /^0 results/], ["aHVudGVy", /^0 results/], ["color: GOLD", /^1 result /], ["secret shop", /^1 result /]]) {
    await tab.field("Search this backup").fill(query);
    await tab.press("Search");
    await tab.see(results, "h2");
  }
  await tab.press("Changes");
  await tab.see('+ data.color: "gold"');
  await tab.lacks(SECRET);
  await tab.audit("changes");

  await tab.press("Secret shop/db");
  await tab.see("by deployer");
  await tab.field("Old version").selectOption(backups[0]);
  await tab.press("Compare");
  await tab.see('+ data.password: "(hidden', ".add");
  await tab.lacks(SECRET);
  await tab.audit("history");
  await tab.press("Reveal values");
  await tab.see(/password: "hunter-teal"\s*\+ stringData.password: "hunter-gold"/, ".unified");
  await tab.press("Hide values");
  await tab.lacks(SECRET);

  await tab.press("Restore this version", 2);
  await tab.see("Review the restore");
  await tab.lacks(SECRET);
  await confirm("harbour");
  await tab.see("was not started");
  await tab.audit("preview");
  assert.equal(await password(), "hunter-gold");
  await confirm();
  await tab.see("Restore complete");
  await tab.audit("result");
  assert.equal(await password(), "hunter-teal");

  // The displayed command does the same.
  await setPassword("hunter-other");
  await context.grantPermissions(["clipboard-read", "clipboard-write"]);
  await tab.press("Copy");
  await tab.see("Copied");
  const command = await tab.page.evaluate("navigator.clipboard.readText()");
  await run("sh", ["-c", command.replace("strongroom", `${fixture.program} --user-dir ${fixture.admin}`)]);
  assert.equal(await password(), "hunter-teal");

  // A Secret also stays hidden in the diff against a directory.
  await cli(`restore ${backups[2]} --to restored`);
  await tab.press("Restore again");
  await tab.page.getByRole("radio", { name: "Directory" }).check();
  await tab.field("Directory on this machine").fill("restored");
  await preview();
  await tab.see("Overwrite", ".list");
  await tab.lacks(SECRET);

  // A conflict blocks the restore, and so does an overwrite that the preview did not list.
  await tab.go(`/backups/${backups[0]}?folder=kubernetes/shop/ConfigMap`);
  await tab.press("Restore this folder");
  await tab.see("Review the restore");
  assert.deepEqual(await tab.page.locator(".list p").allInnerTexts(), ["ConfigMap shop/web"]);
  await tab.go(`/backups/${backups[0]}?folder=kubernetes/shop`);
  await tab.press("Restore this folder");
  await tab.see("Review the restore");
  await tab.press("Change options");
  await tab.field("Point in time").fill((await cli(`backup show ${backups[0]}`)).committed);
  await preview();
  await tab.see(backups[0], ".route");
  assert.equal(await tab.control("Start restore").count(), 0);
  await tab.press("Change options");
  await tab.field("If an item exists").selectOption("overwrite");
  await preview();
  await setPassword("hunter-late");
  await confirm();
  await tab.see("has changed since the preview");
  assert.equal(await password(), "hunter-late");

  let [decision, calls] = [false, 0];
  // A dry run passes unless the freeze is on.
  await startWebhook((isDryRun) => (isDryRun ? decision !== false : ++calls && decision));
  await until("the webhook", async () => (await setColor("gray")).code && calls);
  await tab.press("Restore again");
  await preview();
  await tab.see(/will fail for 1 item.*change freeze/s);
  await tab.field("To confirm").fill("test");
  await tab.press("Start restore, although 1 item will fail");
  await tab.see(/Partly restored.*change freeze/s);
  await tab.audit("failed");

  // Neither closing the tab nor one Ctrl-C interrupts a restore.
  let allow;
  [decision, calls] = [new Promise((resolve) => (allow = resolve)), 0];
  await tab.press("Restore again");
  await preview();
  await confirm();
  await until("the restore to reach the webhook", () => calls);
  const url = tab.page.url();
  await tab.page.close();
  tab = await Tab.open(context, url);
  await tab.see("You can close this tab");
  await tab.audit("progress");
  await tab.page.close();
  server.child.kill("SIGINT");
  await until("the shutdown", () => server.output.includes("waiting for running restores"));
  allow(true);
  assert.deepEqual(await server.exited, [0, null]);
  assert.equal((await kube("GET", `${SHOP}/configmaps/web`)).data.color, "teal");
});
