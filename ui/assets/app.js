// Loads server-rendered pages with the session header, and keeps live regions up to date.
// `src/security.rs` explains why the session is not a cookie.

const TOAST_MS = 6000;

/** Counts navigations, so that a late response cannot replace a newer page. */
let navigation = 0;
let refreshTimer = 0;
let toastTimer = 0;
let isDisconnected = false;

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const currentUrl = () => location.pathname + location.search;
/** @param {string} html */
const parse = (html) => new DOMParser().parseFromString(`<!doctype html>${html}`, "text/html");

/** @param {string} message */
function toast(message, isPermanent = false) {
  clearTimeout(toastTimer);
  byId("toast").textContent = message;
  if (message && !isPermanent) toastTimer = setTimeout(() => toast(""), TOAST_MS);
}

/**
 * Sends a request, which is a POST if it has a body. Returns null if the server is unreachable.
 * @param {string} url
 * @param {URLSearchParams | string} [body]
 * @param {Record<string, string>} [headers]
 */
async function send(url, body, headers) {
  try {
    const response = await fetch(url, {
      method: body === undefined ? "GET" : "POST",
      mode: "same-origin",
      headers: { "strongroom-session": localStorage.getItem("session") ?? "none", ...headers },
      body,
    });
    const text = await response.text();
    if (isDisconnected) toast("");
    isDisconnected = false;
    return { response, text };
  } catch {
    isDisconnected = true;
    toast("This page is out of date: cannot reach strongroom ui. Check that it is still running.", true);
    return null;
  }
}

/** Returns a function that focuses the current element's replacement, and reports whether it exists. */
function rememberFocus() {
  const element = document.activeElement;
  const scope = element?.closest("main [id]");
  if (!element || !scope) return () => false;
  const name = ["href", "aria-label"].find((name) => element.hasAttribute(name));
  const selector = element.localName + (name ? `[${name}="${CSS.escape(element.getAttribute(name) ?? "")}"]` : "");
  return () => {
    const found = element === scope ? byId(scope.id) : byId(scope.id)?.querySelector(selector);
    if (found instanceof HTMLElement) found.focus({ preventScroll: true });
    return Boolean(found);
  };
}

/**
 * Replaces the whole page.
 * @param {Document} page
 * @param {boolean} isSameView Whether to keep the focus and the scroll position.
 */
function showPage(page, isSameView) {
  const [restoreFocus, isFirst, treeOffset] = [rememberFocus(), !byId("main"), byId("tree")?.scrollTop];
  const anchorId = document.activeElement?.closest("a:not([id])")?.closest("[data-anchor]")?.getAttribute("data-anchor");
  document.title = page.title;
  byId("app").replaceWith(page.getElementById("app") ?? "");
  showTargetFields();
  showSelection();
  // A link that pages or filters a table leads to that table, unless it has an ID by which it keeps the focus.
  const anchor = isSameView && anchorId && document.getElementById(anchorId);
  if (anchor) {
    anchor.focus({ preventScroll: true });
    anchor.scrollIntoView();
  } else if (isSameView && restoreFocus()) {
    byId("tree")?.scrollTo(0, treeOffset ?? 0);
  } else {
    if (!isFirst) byId("main").focus({ preventScroll: true });
    scrollTo(0, 0);
  }
}

/**
 * Replaces the live regions that have changed, and leaves forms and selected text alone.
 * @param {Document} page
 */
function updatePage(page) {
  /** @param {Document} of */
  const outline = (of) => [of.title, ...[...of.querySelectorAll("[data-live]")].map((it) => it.id)].join();
  if (outline(page) !== outline(document)) {
    // The user may be typing in the search box.
    const [finder, focused] = [byId("finder"), document.activeElement];
    showPage(page, true);
    if (!finder || finder !== focused) return;
    byId("finder")?.replaceWith(finder);
    return finder.focus();
  }
  const [restoreFocus, selection] = [rememberFocus(), getSelection()];
  const interval = page.getElementById("app")?.dataset.refresh ?? "";
  byId("app").dataset.refresh = interval;
  for (const open of document.querySelectorAll("details[id][open]")) page.getElementById(open.id)?.setAttribute("open", "");
  for (const region of page.querySelectorAll("[data-live]")) {
    const shown = byId(region.id);
    const isSelected = interval && selection?.type === "Range" && selection.containsNode(shown, true);
    if (isSelected || shown.isEqualNode(region)) continue;
    const offset = shown.querySelector(".scroll")?.scrollLeft ?? 0;
    shown.replaceChildren(...region.childNodes);
    shown.querySelector(".scroll")?.scrollTo(offset, 0);
  }
  if (document.activeElement === document.body) restoreFocus();
}

function scheduleRefresh() {
  clearTimeout(refreshTimer);
  const [seconds, started] = [Number(byId("app").dataset.refresh), navigation];
  if (!seconds) return;
  refreshTimer = setTimeout(async () => {
    const result = document.hidden ? null : await send(currentUrl(), undefined, { "strongroom-refresh": "1" });
    if (started !== navigation) return;
    const page = result && parse(result.text);
    if (page?.getElementById("app")) updatePage(page);
    scheduleRefresh();
  }, seconds * 1000);
}

/**
 * Opens a page or submits a form. If a form is rejected, it stays on the page with its input.
 * @param {string} url
 * @param {{isForm?: boolean, body?: URLSearchParams, replace?: boolean, returnTo?: number}} [options] `returnTo` is the scroll position after Back or Forward.
 * @returns {Promise<void>}
 */
async function visit(url, { isForm, body, replace, returnTo } = {}) {
  const started = ++navigation;
  clearTimeout(refreshTimer);
  document.body.setAttribute("aria-busy", "true");
  const result = await send(url, body, returnTo === undefined ? {} : { "strongroom-return": "1" });
  if (started !== navigation) return;
  if (result) {
    const { response, text } = result;
    const redirect = response.headers.get("strongroom-location");
    const fileName = response.headers.get("content-disposition")?.split("filename=")[1];
    if (redirect) {
      toast(text);
      return visit(redirect, { replace });
    } else if (fileName) {
      download(fileName, text);
    } else if (!response.headers.get("content-type")?.startsWith("text/html")) {
      toast(response.status === 413 ? "The input is too large." : text || response.statusText);
    } else {
      const page = parse(text);
      const error = isForm && !response.ok && page.querySelector(".error");
      if (error) {
        showFormError(error);
      } else {
        const isSameView = url.split("?")[0] === location.pathname;
        const isNewEntry = !body && !replace && url !== currentUrl();
        if (isNewEntry) history.replaceState({ scrollY }, "");
        if (!body) history[isNewEntry ? "pushState" : "replaceState"]({ scrollY: returnTo }, "", url);
        showPage(page, isSameView);
        if (returnTo !== undefined) scrollTo(0, returnTo);
      }
    }
  }
  document.body.removeAttribute("aria-busy");
  scheduleRefresh();
}

/** @param {Element} error */
function showFormError(error) {
  byId("form-error")?.remove();
  error.id = "form-error";
  document.querySelector("main > header")?.after(error);
  error.scrollIntoView({ block: "center" });
}

/**
 * @param {string} name
 * @param {string} content
 */
function download(name, content) {
  const href = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  URL.revokeObjectURL(href);
}

/** Shows and submits only the fields of the restore form that apply to the chosen target. */
function showTargetFields() {
  const target = document.querySelector("[name=target]:checked")?.getAttribute("value") ?? "";
  for (const group of document.querySelectorAll("[data-targets]")) {
    const isHidden = !group.getAttribute("data-targets")?.split(" ").includes(target);
    group.toggleAttribute("hidden", isHidden);
    for (const field of group.querySelectorAll("input, select")) field.toggleAttribute("disabled", isHidden);
  }
}

/**
 * Switches the restore form to the defaults for its cluster, except where the user has chosen a value.
 * @param {HTMLSelectElement} cluster
 */
async function suggestTarget(cluster) {
  const [name, form] = [cluster.value, cluster.form];
  const result = await send(`/restores?cluster=${encodeURIComponent(name)}`);
  if (!result || !form || cluster.value !== name) return;
  const page = parse(result.text);
  for (const field of ["target", "to", "context"]) {
    const [shown, suggested] = [form, page.forms.namedItem("restore")].map((it) => /** @type {HTMLInputElement | null} */ (it?.elements.namedItem(field)));
    if (shown && suggested && !form.hasAttribute(`data-chose-${field}`)) shown.value = suggested.value;
  }
  showTargetFields();
}

/** Updates the checkbox for all items of a plan, and offers a new preview if the selection has changed. */
function showSelection() {
  const [all, items] = [/** @type {HTMLInputElement | null} */ (byId("all-items")), planItems()];
  if (!all) return;
  all.checked = items.every((item) => item.checked);
  all.indeterminate = !all.checked && items.some((item) => item.checked);
  byId("plan").toggleAttribute("data-changed", items.some((item) => item.checked !== item.defaultChecked));
}

const planItems = () => /** @type {HTMLInputElement[]} */ ([...document.querySelectorAll("#plan [name=item]")]);

/**
 * Follows a link. A link that names a backup and items continues to their preview, which changes
 * nothing. An address from elsewhere only fills in the form.
 * @param {string} url
 */
async function follow(url) {
  const [mayPreview, started] = [!location.pathname.startsWith("/restores"), navigation + 1];
  // A notice belongs to the page that it appeared on.
  if (!isDisconnected) toast("");
  await visit(url);
  const form = document.querySelector("#restore[data-complete]");
  if (mayPreview && started === navigation && form instanceof HTMLFormElement) form.requestSubmit();
}

function switchTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const next = (localStorage.getItem("theme") || system) === "dark" ? "light" : "dark";
  localStorage.setItem("theme", (document.documentElement.dataset.theme = next === system ? "" : next));
}

/**
 * Loads the page in the address bar, after exchanging its sign-in token if it has one.
 * @param {number} [returnTo]
 */
async function load(returnTo) {
  const token = new URLSearchParams(location.hash.slice(1)).get("token");
  const result = token && (await send("/session", token));
  if (result && result.response.ok) localStorage.setItem("session", result.text);
  await visit(currentUrl(), { replace: true, returnTo });
}

document.addEventListener("click", async (event) => {
  const element = event.target instanceof Element && event.target.closest("a, button");
  if (!(element instanceof HTMLElement) || event.ctrlKey || event.metaKey || event.shiftKey) return;
  if (element instanceof HTMLAnchorElement) {
    event.preventDefault();
    const url = element.pathname + element.search;
    if (!element.hash || url !== currentUrl()) await follow(url);
    const section = document.getElementById(element.hash.slice(1));
    section?.setAttribute("tabindex", "-1");
    section?.focus();
    section?.scrollIntoView();
  } else if (element.id === "theme") {
    switchTheme();
  } else if (element.dataset.copy) {
    const copied = navigator.clipboard.writeText(byId(element.dataset.copy).textContent ?? "");
    toast(await copied.then(() => "Copied.", () => "The browser does not allow copying. Select the text instead."));
  }
});

document.addEventListener("submit", async (event) => {
  event.preventDefault();
  const form = /** @type {HTMLFormElement} */ (event.target);
  const question = event.submitter?.dataset.confirm ?? form.dataset.confirm;
  // A double click must not repeat an action.
  if (form.dataset.pending || (question && !confirm(question))) return;
  const fields = [...new FormData(form, event.submitter)].filter(([, value]) => value !== "");
  const body = new URLSearchParams(fields.map(([name, value]) => [name, String(value)]));
  const url = form.getAttribute("action") ?? "";
  form.dataset.pending = "true";
  // Back from the preview shows the form as it was submitted.
  if (form.id === "restore") history.replaceState(null, "", `${url}?${body}`);
  if (form.method === "post") await visit(url, { isForm: true, body });
  else await visit(fields.length ? `${url}?${body}` : url, { isForm: true });
  delete form.dataset.pending;
});

document.addEventListener("keydown", (event) => {
  const search = byId("finder");
  if (event.key === "/" && search instanceof HTMLElement && !document.activeElement?.matches("input, textarea, select")) {
    event.preventDefault();
    search.focus();
  }
});

// A timeline is one stop for the Tab key. The arrow keys, Home and End move within it.
document.addEventListener("keydown", (event) => {
  const periods = [...document.querySelectorAll(".periods a")];
  const index = periods.findIndex((period) => period === event.target);
  const next = periods[{ ArrowLeft: index - 1, ArrowRight: index + 1, Home: 0, End: periods.length - 1 }[event.key] ?? -1];
  if (index < 0 || event.altKey || event.metaKey || !(next instanceof HTMLElement)) return;
  event.preventDefault();
  next.focus();
});

document.addEventListener("change", ({ target }) => {
  if (!(target instanceof HTMLInputElement || target instanceof HTMLSelectElement)) return;
  if (target.form?.id === "restore") {
    target.form.toggleAttribute(`data-chose-${target.name}`, true);
    if (target instanceof HTMLSelectElement && target.name === "cluster") suggestTarget(target);
  }
  if (target instanceof HTMLInputElement && target.id === "all-items") for (const item of planItems()) item.checked = target.checked;
  showTargetFields();
  showSelection();
});
// The browser would restore the scroll position before the page has loaded.
history.scrollRestoration = "manual";
addEventListener("popstate", ({ state }) => load(state?.scrollY ?? 0));
// A page from the back/forward cache could still show revealed secrets.
addEventListener("pagehide", () => byId("app").replaceChildren());
addEventListener("pageshow", (event) => event.persisted && load());
// After a sign-in in another tab, this one continues to its own page.
addEventListener("storage", (event) => event.key === "session" && load());

document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";
await load();
