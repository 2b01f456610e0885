// Sends requests to the API server of a scenario's cluster.

import { readFileSync } from "node:fs";
import { fixture } from "./scenario.js";

export const serverFile = (name) => readFileSync(`${fixture.server}/${name}`);
const { clusters, users } = JSON.parse(serverFile("admin.kubeconfig"));

/** A PATCH request applies `object`, and names it after the path unless it has a name. */
export async function kube(method, path, object) {
  const headers = { authorization: `Bearer ${users[0].user.token}`, "content-type": "application/apply-patch+yaml", connection: "close" };
  const query = object ? "?fieldManager=deployer&force=true" : "";
  const body = object && JSON.stringify({ ...object, metadata: { name: path.split("/").at(-1), ...object.metadata } });
  return (await fetch(clusters[0].cluster.server + path + query, { method, headers, body })).json();
}
