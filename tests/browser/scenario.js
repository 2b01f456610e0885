// Gives a scenario access to the fleet that tests/it/ui/browser.rs has started.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { Tab, launchBrowser, startServer } from "./harness.js";

export const fixture = JSON.parse(process.argv[2]);
export const browser = await launchBrowser();
export const run = promisify(execFile);

/** Runs a command as a user, and returns its JSON output. */
export async function cli(line, user = fixture.admin) {
  return JSON.parse((await run(fixture.program, ["--user-dir", user, "-o", "json", ...line.split(" ")])).stdout);
}

export const backUp = async () => (await cli(`backup now --config ${fixture.agent}`)).point;

/** Starts a user's UI, and signs in with a new browser profile. */
export async function openUi(user, ...flags) {
  const server = await startServer(fixture.program, ["--user-dir", user, "ui", "--no-browser", "--listen", "127.0.0.1:0", ...flags]);
  return Object.assign(await Tab.open(await browser.newContext(), server.links()[0]), { server });
}

/** Runs the steps, and exits. A failure prints the text of the newest tab. */
export async function scenario(steps) {
  try {
    await steps();
    assert.deepEqual(Tab.problems, []);
  } catch (error) {
    console.error(error, Tab.problems, await Tab.last?.page.innerText("body").catch(String));
    process.exitCode = 1;
  }
  await browser.close();
  process.exit();
}
