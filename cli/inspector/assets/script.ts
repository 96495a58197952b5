/**
 * The script that the inspector's pages run in the browser. It provides live updates, the theme
 * switch, the loading bar, and the `/` key that focuses the filter or search field. Every page also
 * works without the script.
 *
 * For live updates, the script polls with GET requests only, and replaces the contents of each
 * `data-live` element with those of the element with the same id in the response.
 * `views/layout.ts` configures this through attributes of `<body>`:
 *
 * - `data-every`: the polling interval in milliseconds. If it is empty, the page does not poll.
 * - `data-from`: the URL to poll, by default the page's own.
 * - `data-whole`: if set, a response with a different `data-every` reloads the whole page. This is
 *   how a page moves on when an operation finishes or the broker comes back.
 *
 * @module
 */

/** The source code that `files.ts` serves as `inspector.js`. */
export const SCRIPT: string = `"use strict";
const root = document.documentElement;
const byId = (id) => document.getElementById(id);
root.classList.add("scripted");

// Storage may be forbidden; the theme then lasts for one page.
try { root.dataset.theme = localStorage.getItem("bq-theme") ?? ""; } catch {}

function switchTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  root.dataset.theme = (root.dataset.theme || system) === "dark" ? "light" : "dark";
  const kept = root.dataset.theme === system ? "" : root.dataset.theme;
  try { localStorage.setItem("bq-theme", kept); } catch {}
}

function setLoading(on) {
  byId("loading").textContent = on ? "Loading…" : "";
}

function setOutage(text) {
  if (byId("outage").textContent !== text) byId("outage").textContent = text;
  root.classList.toggle("stale", text !== "");
}

/** Replaces the live parts, and leaves the focus on its link. */
function update(page) {
  for (const part of document.querySelectorAll("[data-live]")) {
    const fresh = page.getElementById(part.id);
    if (fresh === null || fresh.isEqualNode(part)) continue;
    const focused = part.contains(document.activeElement) ? document.activeElement.href : null;
    part.replaceChildren(...fresh.childNodes);
    [...part.querySelectorAll("a")].find((a) => a.href === focused)?.focus({ preventScroll: true });
  }
}

/** A refresh would take away the text that the user is about to copy. */
function isSelecting() {
  const selection = getSelection();
  return !selection.isCollapsed &&
    [...document.querySelectorAll("[data-live]")].some((part) => selection.containsNode(part, true));
}

/** True while the page must not change. An update under a pressed pointer would swallow the click. */
function isHeld() {
  const paused = byId("live")?.getAttribute("aria-pressed") === "false";
  return document.hidden || paused || pressed || byId("loading").textContent !== "";
}

async function refresh() {
  const { from, whole, every } = document.body.dataset;
  const response = await fetch(from || location.href, { signal: AbortSignal.timeout(20000) });
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  if (isHeld()) return;
  if (response.ok && isSelecting()) return setOutage("Updates are paused while text is selected.");
  // A run has ended, or the broker is back.
  if (whole && page.body.dataset.every !== every) {
    delete document.body.dataset.every;
    return location.reload();
  }
  if (response.ok && page.getElementById("main")) update(page);
  else if (!whole) {
    const cause = page.getElementById("cause")?.textContent ?? "Reload the page.";
    return setOutage("These numbers are out of date. " + cause);
  }
  setOutage("");
}

let pressed = false;
addEventListener("pointerdown", () => pressed = true);
addEventListener("pointerup", () => pressed = false);
addEventListener("pointercancel", () => pressed = false);
addEventListener("contextmenu", () => pressed = false);

async function keepCurrent() {
  while (document.body.dataset.every) {
    await new Promise((resolve) => setTimeout(resolve, Number(document.body.dataset.every)));
    if (isHeld()) continue;
    await refresh().catch(() => setOutage("The inspector is not responding. Retrying…"));
  }
}

addEventListener("click", (event) => {
  if (event.target.closest("#theme")) switchTheme();
  const live = event.target.closest("#live");
  live?.setAttribute("aria-pressed", live.getAttribute("aria-pressed") !== "true");
  const link = event.target.closest("a:not([download], .skip)");
  const elsewhere = event.ctrlKey || event.metaKey || event.shiftKey || event.altKey;
  if (link && !elsewhere) setLoading(true);
});

addEventListener("keydown", (event) => {
  if (event.key === "Escape") setLoading(false);
  if (event.key !== "/" || event.target.matches("input, textarea")) return;
  event.preventDefault();
  (byId("where") ?? document.querySelector(".top input")).focus();
});

addEventListener("submit", () => setLoading(true));
addEventListener("pageshow", () => setLoading(false));
globalThis.navigation?.addEventListener("navigateerror", () => setLoading(false));
addEventListener("DOMContentLoaded", keepCurrent);
`;
