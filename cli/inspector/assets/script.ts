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
 * - `data-inspector`: marks the inspector's own pages, as opposed to an application's login page.
 *
 * @module
 */

/** The source code that `files.ts` serves as `inspector.js`. */
export const SCRIPT: string = `"use strict";
const root = document.documentElement;
const byId = (id) => document.getElementById(id);
const NOT_RESPONDING = "The inspector is not responding. Retrying…";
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

/** Identifies a link or a button across updates. */
function keyOf(control) {
  return control.id || control.href || control.form?.getAttribute("action") + control.textContent;
}

/** Replaces the live parts, and leaves the focus on its link or button. */
function update(page) {
  for (const part of document.querySelectorAll("[data-live]")) {
    const fresh = page.getElementById(part.id);
    if (fresh === null || fresh.isEqualNode(part)) continue;
    const focused = part.contains(document.activeElement) ? keyOf(document.activeElement) : null;
    part.replaceChildren(...fresh.childNodes);
    const controls = [...part.querySelectorAll("a, button")];
    controls.find((control) => keyOf(control) === focused)?.focus({ preventScroll: true });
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

function reload() {
  delete document.body.dataset.every;
  location.reload();
}

/** Handles an answer that came from the application's login or from a proxy. */
function reportForeignAnswer(response) {
  // An error page's own address may redirect once the outage is over.
  if (response.type === "opaqueredirect" && document.body.dataset.whole && byId("cause")) {
    return reload();
  }
  if (response.status >= 500) return setOutage(NOT_RESPONDING);
  setOutage("This page is out of date. You may have been signed out. Reload the page.");
}

async function refresh() {
  const { from, whole, every } = document.body.dataset;
  const response = await fetch(from || location.href, {
    redirect: "manual",
    signal: AbortSignal.timeout(20000),
  });
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  if (isHeld()) return;
  if (!page.body?.dataset.inspector) return reportForeignAnswer(response);
  if (response.ok && isSelecting()) return setOutage("Updates are paused while text is selected.");
  // A run has ended, or the broker is back.
  if (whole && page.body.dataset.every !== every) return reload();
  if (response.ok) update(page);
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
    await refresh().catch(() => setOutage(NOT_RESPONDING));
  }
}

addEventListener("click", (event) => {
  if (event.target.closest("#theme")) switchTheme();
  const live = event.target.closest("#live");
  live?.setAttribute("aria-pressed", live.getAttribute("aria-pressed") !== "true");
  const link = event.target.closest("a:not(.skip)");
  // A download does not leave the page, so nothing would end the loading bar.
  const isDownload = ["export", "bytes"].includes(link?.pathname.split("/").pop());
  const elsewhere = event.ctrlKey || event.metaKey || event.shiftKey || event.altKey;
  if (!link || isDownload || elsewhere) return;
  setLoading(true);
  // A link to an anchor of this page, such as the current tab, would only scroll.
  const isSamePage = link.pathname === location.pathname && link.search === location.search;
  if (link.hash && isSamePage) setTimeout(reload);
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
