// Signing in, isolation from other ports, keyboard use, and the pages for an empty or unreachable fleet.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { Tab, until } from "./harness.js";
import { browser, fixture, openUi, scenario } from "./scenario.js";

await scenario(async () => {
  const expired = await openUi(fixture.expired);
  await expired.see(/certificate expired.*strongroom login/s);
  await expired.audit("expired");
  await expired.page.close();

  const tab = await openUi(fixture.admin);
  const { page, server } = tab;
  assert.equal(page.url(), `${server.origin}/`, "the token leaves the address bar");
  await page.keyboard.press("Tab");
  await tab.see("Skip to content", ":focus");
  await tab.see("Enroll your first cluster");
  await tab.audit("empty");
  const empty = { Findings: "Open problems", Tasks: "No tasks", "Pending changes": "No pending", Report: "Download", Restore: "access grant admin", Changes: "access grant admin" };
  for (const [link, text] of Object.entries(empty)) {
    await tab.press(link);
    await tab.see(text, "main:focus");
  }
  await tab.press("Switch theme");
  await tab.go("/absent");
  await tab.see("does not exist", "[data-theme=dark]");
  await tab.press("Switch theme");

  // The link works once. Another browser needs a new one from the terminal.
  const second = await Tab.open(await browser.newContext(), server.links()[0]);
  await second.audit("sign-in");
  await second.press("Print a new link in the terminal");
  await second.go(await until("a new link", () => server.links()[1]));
  await second.see("Enroll your first cluster");
  await second.page.close();
  Tab.last = tab;

  // A server on another port receives no credentials, and can neither frame nor read the UI.
  const cookies = [];
  const neighbor = createServer((request, response) => {
    cookies.push(request.headers.cookie ?? "");
    response.setHeader("content-type", "text/html").end(`<iframe src="${server.origin}"></iframe>`);
  });
  await once(neighbor.listen(0, "127.0.0.1"), "listening");
  const other = await page.context().newPage();
  await other.goto(`http://127.0.0.1:${neighbor.address().port}`);
  assert.deepEqual([cookies.join(""), await other.evaluate("localStorage.length")], ["", 0]);
  assert.equal(await other.frames()[1].locator("#app").count(), 0);
  await assert.rejects(other.evaluate((url) => fetch(url, { credentials: "include" }), server.origin));
  await other.goto(server.origin);
  await other.evaluate("document.body.append(Object.assign(document.createElement('script'), { text: 'ran = true' }))");
  assert.equal(await other.evaluate("typeof ran"), "undefined", "inline scripts are blocked");
  await other.close();

  // The open page follows an outage and the recovery.
  await tab.press("Fleet");
  for (const id of fixture.coordinators) process.kill(id, "SIGSTOP");
  await tab.see("The coordinators are unreachable");
  await tab.audit("unreachable");
  for (const id of fixture.coordinators) process.kill(id, "SIGCONT");
  await tab.see("Leader", "#coordinators");
  for (const id of fixture.coordinators.slice(1)) process.kill(id, "SIGKILL");
  await tab.see(/Unreachable.*Unreachable/s, "#coordinators");
  await tab.audit("no-quorum");
  await tab.press("Quorum loss");
  await tab.see("Quorum loss", "h2:focus");
  // The probe's message shows that the page did not wait for a request to time out.
  await tab.go("/clusters/harbour");
  await tab.see(/no quorum: the coordinator at .* reaches 1 of 3/i, "#error");
  server.child.kill("SIGINT");
  assert.deepEqual(await server.exited, [0, null]);
  await tab.see("This page is out of date");
});
