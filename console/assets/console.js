// Updates the console's server-rendered pages in place. Templates opt in with `data-` attributes:
//
//   data-live           The element is refreshed by fetching the page again.
//   data-key            Like an `id`, names the object that the controls inside belong to, but need not be unique.
//   data-retry          The page reloads once it can be fetched.
//   data-filter         The form's fields become the query string as the user types.
//   data-sort           The link sorts its table without leaving the page, so it keeps the focus.
//   data-expand         A click anywhere in the row opens or closes its `details`.
//   data-autosave       Edits inside the element are posted with `go=save`.
//   data-busy           The text to show while the button's request runs.
//   data-press-on-load  The button is pressed when the page has loaded.
//   data-continue       The button is pressed when it appears in the response to a form.
//   data-clear          The field is emptied after its form has succeeded, if the button has one of these values.
//   data-enter          Enter in the field presses the button with this ID, instead of the form's first.
//   data-echo           The element shows the named field's text, or `data-if-set`, or else `data-if-empty`.
//   data-outdated-by    The element is hidden once one of the named fields is edited.
//   data-variant        The `select` decides on the text input and the help beside it.
//   data-only-with      The element is shown while the named field has one of `data-values`.
//   data-copy           The button copies the nearest `data-text` elements, one per line.
"use strict";

const POLL_INTERVAL_MS = 2000;
/** Data that could not be refreshed for this long is marked as stale. */
const STALE_TIMEOUT_MS = 4000;
const TYPING_TIMEOUT_MS = 250;
const BUSY_TIMEOUT_MS = 300;
const UNREACHABLE = "The console does not answer.";
/** The elements whose state belongs to the user. */
const CONTROLS = "input:not([type=hidden]), select, textarea, button, details";

/** Counts the user's actions, so that a response from before the latest one is dropped. */
let generation = 0;
let isSubmitting = false;
/** Posts are sent one at a time, in order. */
let posts = Promise.resolve();
let typingTimer = 0;
/** @type {HTMLFormElement | null} The form whose autosave is waiting for the user to stop typing. */
let unsaved = null;
/** @type {Set<string>} The names of the fields that were edited since a button was last pressed. */
const edited = new Set();
let staleTimer = 0;
let refreshedAt = new Date();

/**
 * @param {string} selector
 * @param {ParentNode} root
 * @returns {HTMLElement[]}
 */
function all(selector, root = document) {
  return [...root.querySelectorAll(selector)].filter((it) => it instanceof HTMLElement);
}

/**
 * @param {string} id An element that the layout always has.
 * @param {Document} page
 * @returns {HTMLElement}
 */
function part(id, page = document) {
  const element = page.getElementById(id);
  if (!element) throw new Error(`the page has no #${id}`);
  return element;
}

/**
 * Returns what identifies a node among its siblings.
 * @param {Node} node
 */
function keyOf(node) {
  if (!(node instanceof Element)) return node.nodeName;
  const value = node instanceof HTMLOptionElement ? node.value : null;
  return `${node.nodeName}#${node.getAttribute("id") ?? node.getAttribute("data-key") ?? value ?? ""}`;
}

/**
 * Returns what identifies a control in the whole page: the object that it belongs to, and what it sends.
 * @param {Element} control
 */
function identityOf(control) {
  if (control.hasAttribute("id")) return keyOf(control);
  const owner = control.closest("[id], [data-key]");
  let attributes = ["name"];
  if (control.matches("[type=checkbox], [type=radio]")) attributes = ["name", "value"];
  // A button that alternates between two actions on one object keeps the focus.
  if (control.matches("button")) attributes = ["formaction", "value"];
  return JSON.stringify([owner && keyOf(owner), control.nodeName, ...attributes.map((it) => control.getAttribute(it))]);
}

/**
 * @template {Node} T
 * @param {T[]} nodes
 * @param {(node: T) => string} key
 */
function groupBy(nodes, key) {
  /** @type {Map<string, T[]>} */
  const groups = new Map();
  for (const node of nodes) {
    const name = key(node);
    if (!groups.get(name)?.push(node)) groups.set(name, [node]);
  }
  return groups;
}

/**
 * Changes `region` to equal `next`. A control keeps its element wherever it moves, and no other control gets that
 * element. What the user has typed, ticked, opened or focused therefore stays with its object.
 * @param {Element} region
 * @param {Element} next
 */
function update(region, next) {
  const focused = document.activeElement;
  morph(region, next, groupBy([...region.querySelectorAll(CONTROLS)], identityOf));
  if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
}

/**
 * @param {Node} node
 * @returns {node is HTMLElement}
 */
function isControl(node) {
  return node instanceof Element && node.matches(CONTROLS);
}

/**
 * @param {Node} current
 * @param {Node} next
 * @param {Map<string, Element[]>} controls The region's controls that have no new place yet, by identity.
 */
function morph(current, next, controls) {
  if (!(current instanceof Element && next instanceof Element)) {
    if (current.nodeValue !== next.nodeValue) current.nodeValue = next.nodeValue;
    return;
  }
  for (const name of current.getAttributeNames()) {
    if (name !== "open" && !next.hasAttribute(name)) current.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    const isUsersChoice = name === "open" && !next.querySelector("[aria-invalid]");
    if (!isUsersChoice && current.getAttribute(name) !== value) current.setAttribute(name, value);
  }

  const reusable = groupBy([...current.childNodes].filter((it) => !isControl(it)), keyOf);
  const children = [...next.childNodes].map((child) => {
    const candidates = isControl(child) ? controls.get(identityOf(child)) : reusable.get(keyOf(child));
    const match = candidates?.shift() ?? document.importNode(child);
    morph(match, child, controls);
    return match;
  });
  const kept = new Set(children);
  [...current.childNodes].filter((it) => !kept.has(it)).forEach((unused) => unused.remove());

  // Only misplaced nodes are moved, because moving an element resets its focus and scrolling.
  let cursor = current.firstChild;
  for (const child of children) {
    if (child.parentNode === current && child.contains(document.activeElement)) cursor = /** @type {ChildNode} */ (child);
    if (child === cursor) cursor = child.nextSibling;
    else current.insertBefore(child, cursor);
  }
}

/**
 * Converts the times in a page to the browser's time zone.
 * @param {Document} page
 */
function localize(page) {
  for (const time of all("time", page)) {
    const at = new Date(time.getAttribute("datetime") ?? "");
    time.title = time.textContent ?? "";
    // Swedish writes dates as ISO 8601 does.
    time.textContent = at.toLocaleString("sv");
  }
}

/**
 * Gives each cell the heading of its column. Narrow windows show it, because their rows wrap.
 * @param {Document} page
 */
function labelCells(page) {
  for (const table of page.querySelectorAll("table")) {
    const headings = [...(table.tHead?.rows[0]?.cells ?? [])];
    const labels = headings.map((it) => (it.querySelector(".unseen") ? "" : it.textContent?.trim()));
    for (const row of [...table.rows].slice(1)) {
      let column = 0;
      for (const cell of row.cells) {
        const label = labels[column];
        if (label && column > 0 && cell.colSpan === 1) cell.dataset.label = label;
        column += cell.colSpan;
      }
    }
  }
}

/**
 * @param {string | URL} url
 * @param {RequestInit} options
 */
async function load(url, options = {}) {
  const response = await fetch(url, options);
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  localize(page);
  labelCells(page);
  return { response, page, isElsewhere: new URL(response.url).pathname !== location.pathname };
}

/** @param {string} reason */
function markStale(reason) {
  const time = refreshedAt.toLocaleTimeString("sv");
  part("stale").textContent = `Stale data: last updated at ${time}. ${reason}`;
  part("stale").hidden = false;
  document.body.classList.add("stale");
}

function markCurrent() {
  refreshedAt = new Date();
  part("stale").hidden = true;
  document.body.classList.remove("stale");
  clearTimeout(staleTimer);
  staleTimer = setTimeout(() => {
    if (all("[data-live]").length > 0) markStale("Waiting for the cluster.");
  }, STALE_TIMEOUT_MS);
}

/** @param {Element[]} regions */
async function refresh(regions = all("[data-live]")) {
  const retries = all("[data-retry]").length > 0;
  const started = generation;
  if (document.hidden || (regions.length === 0 && !retries)) return;
  try {
    const { response, page, isElsewhere } = await load(location.href, { signal: AbortSignal.timeout(15000) });
    if (started !== generation) return;
    if (isElsewhere || (retries && response.status !== 503)) return location.reload();
    if (retries) return;
    if (!response.ok) return markStale(page.querySelector("#error p")?.textContent ?? UNREACHABLE);
    for (const region of regions) {
      const next = page.getElementById(region.getAttribute("id") ?? "");
      if (next) update(region, next);
    }
    markCurrent();
  } catch {
    if (!retries) markStale(UNREACHABLE);
  }
}

async function poll() {
  await refresh();
  setTimeout(poll, POLL_INTERVAL_MS);
}

/** @param {Node[]} nodes */
function showNotice(...nodes) {
  part("notice").replaceChildren(...nodes);
  if (all(".bad", part("notice")).length > 0) part("notice").scrollIntoView({ block: "nearest" });
}

/** @param {string} text */
function showError(text) {
  showNotice(Object.assign(document.createElement("p"), { className: "callout bad", textContent: text }));
}

/**
 * @param {HTMLFormElement} form
 * @param {HTMLElement | null} button
 */
function fieldsOf(form, button) {
  return new URLSearchParams([...new FormData(form, button)].map(([name, value]) => [name, String(value)]));
}

/**
 * Posts a form and shows the response. An error leaves the form as it is.
 * @param {HTMLFormElement} form
 * @param {HTMLElement | null} button `null` for an autosave.
 * @returns {Promise<boolean>} Whether the browser is leaving the page.
 */
async function post(form, button) {
  const [body, started] = [fieldsOf(form, button), generation];
  if (!button) body.set("go", "save");
  const url = button?.getAttribute("formaction") ?? form.getAttribute("action") ?? location.href;
  const { response, page, isElsewhere } = await load(url, { method: "POST", body });
  if (response.redirected && isElsewhere) {
    location.assign(response.url);
    return true;
  }
  if (!response.ok) {
    const error = page.getElementById("error");
    if (error) showNotice(error);
    else showError(page.body.textContent ?? UNREACHABLE);
  } else if (button || started === generation) {
    generation += 1;
    update(part("main"), part("main", page));
    showNotice(...part("notice", page).childNodes);
    updateFields();
    markCurrent();
    if (button) finishSubmit(button, response.redirected);
  }
  return false;
}

/**
 * @param {HTMLElement} button
 * @param {boolean} succeeded
 */
function finishSubmit(button, succeeded) {
  for (const field of succeeded ? all("[data-clear]") : []) {
    const wasUsed = field.dataset.clear?.split(" ").includes(button.getAttribute("value") ?? "");
    if (wasUsed && !edited.has(field.getAttribute("name") ?? "")) Object.assign(field, { value: "" });
  }
  (all("[aria-invalid], [data-problem]")[0] ?? all("#confirmation [autofocus]")[0])?.focus();
}

/** @param {SubmitEvent} event */
function onSubmit(event) {
  const { target: form, submitter } = event;
  if (!(form instanceof HTMLFormElement)) return;
  if (form.hasAttribute("data-filter")) return event.preventDefault();
  if (form.getAttribute("method") !== "post" || !submitter) return;
  event.preventDefault();
  if (isSubmitting) return;
  isSubmitting = true;
  generation += 1;
  clearTimeout(typingTimer);
  unsaved = null;
  edited.clear();
  document.body.setAttribute("aria-busy", "true");
  part("busy").textContent = submitter.dataset.busy ?? "Working…";
  const busyTimer = setTimeout(() => (part("busy").hidden = false), BUSY_TIMEOUT_MS);
  posts = posts.then(async () => {
    const previous = generation;
    const isLeaving = await post(form, submitter).catch(() =>
      showError(`${UNREACHABLE} The request may or may not have taken effect.`),
    );
    if (isLeaving) return;
    isSubmitting = false;
    clearTimeout(busyTimer);
    part("busy").hidden = true;
    document.body.removeAttribute("aria-busy");
    // After an error the page is unchanged, and the user decides whether to continue.
    if (generation !== previous) all("[data-continue]")[0]?.click();
  });
}

/**
 * Changes the search or the order of a list, keeps the other, and returns to the first page.
 * @param {URLSearchParams} changes
 */
function changeQuery(changes) {
  const query = new URLSearchParams(location.search);
  query.delete("page");
  for (const [name, value] of changes) query.set(name, value);
  generation += 1;
  history.replaceState(null, "", `?${query}`);
}

/** @param {HTMLAnchorElement} link */
function sortBy(link) {
  // The link's other parameters may be older than the text in the search box.
  const sort = new URLSearchParams(link.search).get("sort") ?? "";
  changeQuery(new URLSearchParams({ sort }));
  void refresh([link.closest("[data-live]") ?? link.closest("[id]") ?? part("main")]);
}

/** @param {Event} event */
function onInput({ target }) {
  const form = target instanceof Element ? target.closest("form") : null;
  if (!form || !(target instanceof Element)) return;
  if (target.hasAttribute("data-variant") && target.nextElementSibling) {
    // The name of a secret must not become a password, nor a password appear as a name.
    Object.assign(target.nextElementSibling, { value: "" });
  }
  edited.add(target.getAttribute("name") ?? "");
  updateFields();
  if (form.hasAttribute("data-filter")) {
    changeQuery(fieldsOf(form, null));
    afterTyping(refresh);
  } else if (target.closest("[data-autosave]")) {
    generation += 1;
    unsaved = form;
    afterTyping(() => {
      unsaved = null;
      // Next and Back send the same fields, and report a failure.
      posts = posts.then(async () => void (isSubmitting || (await post(form, null).catch(() => false))));
    });
  }
}

function saveBeforeLeaving() {
  if (!unsaved) return;
  const body = fieldsOf(unsaved, null);
  body.set("go", "save");
  navigator.sendBeacon(unsaved.getAttribute("action") ?? location.href, body);
}

/** @param {() => void} action */
function afterTyping(action) {
  clearTimeout(typingTimer);
  typingTimer = setTimeout(action, TYPING_TIMEOUT_MS);
}

/** Shows the fields and help texts that apply to the current choices. */
function updateFields() {
  for (const select of all("[data-variant]")) {
    if (!(select instanceof HTMLSelectElement)) continue;
    const [type, input] = [select.selectedOptions[0]?.dataset.input, select.nextElementSibling];
    if (input instanceof HTMLInputElement) Object.assign(input, { hidden: !type, type: type || "text" });
    for (const help of all("[data-option]", select.closest(".field") ?? select)) {
      help.hidden = help.dataset.option !== select.value;
    }
  }
  for (const field of all("[data-only-with]")) {
    const form = field.closest("form");
    const name = field.dataset.onlyWith ?? "";
    const value = form && new FormData(form).get(name);
    if (typeof value !== "string") continue;
    const isOtherHidden = document.getElementById(`field:${name}`)?.hidden === true;
    field.hidden = isOtherHidden || !field.dataset.values?.split(" ").includes(value);
  }
  for (const echo of all("[data-echo]")) {
    const form = echo.closest("form");
    const text = String((form && new FormData(form).get(echo.dataset.echo ?? "")) ?? "").trim();
    echo.textContent = text ? (echo.dataset.ifSet ?? text) : (echo.dataset.ifEmpty ?? "");
  }
  for (const result of all("[data-outdated-by]")) {
    result.hidden ||= result.dataset.outdatedBy?.split(" ").some((name) => edited.has(name)) === true;
  }
}

/** @param {KeyboardEvent} event */
function onKeyDown(event) {
  const id = event.target instanceof HTMLElement ? event.target.dataset.enter : undefined;
  if (!id || event.key !== "Enter" || event.isComposing) return;
  event.preventDefault();
  document.getElementById(id)?.click();
}

/** @param {HTMLElement} button */
async function copy(button) {
  const sources = [...(button.closest(":has([data-text])")?.querySelectorAll("[data-text]") ?? [])];
  const [first, last] = [sources[0], sources.at(-1)];
  if (!first || !last) return;
  // The clipboard needs HTTPS or loopback. Elsewhere the selection is left for the user to copy.
  getSelection()?.setBaseAndExtent(first, 0, last, last.childNodes.length);
  await navigator.clipboard?.writeText(sources.map((it) => it.textContent).join("\n"));
  button.dataset.copy ||= button.textContent ?? "";
  button.textContent = navigator.clipboard ? "Copied" : "Press Ctrl+C";
  setTimeout(() => (button.textContent = button.dataset.copy ?? ""), POLL_INTERVAL_MS);
}

/** @param {MouseEvent} event */
function onClick(event) {
  const { target } = event;
  if (!(target instanceof HTMLElement)) return;
  for (const menu of all(".menu[open]")) if (!menu.contains(target)) menu.removeAttribute("open");
  if (target.hasAttribute("data-copy")) void copy(target);
  const opensElsewhere = event.ctrlKey || event.metaKey || event.shiftKey;
  if (target instanceof HTMLAnchorElement && target.hasAttribute("data-sort") && !opensElsewhere) {
    event.preventDefault();
    sortBy(target);
  }
  // A summary opens by itself, and selecting text also ends with a click.
  if (!target.closest("summary") && !getSelection()?.toString()) {
    target.closest("[data-expand]")?.querySelector("details")?.toggleAttribute("open");
  }
  if (target.hasAttribute("data-theme-toggle")) {
    const { dataset } = document.documentElement;
    const isDark = dataset.theme ? dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
    dataset.theme = isDark ? "light" : "dark";
    localStorage.setItem("theme", dataset.theme);
  }
}

// Runs before the first paint, so that the page does not flash in the other theme.
document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";
document.addEventListener("submit", onSubmit);
document.addEventListener("input", onInput);
document.addEventListener("click", onClick);
document.addEventListener("keydown", onKeyDown);
document.addEventListener("visibilitychange", () => refresh());
addEventListener("pagehide", saveBeforeLeaving);
// A page that the browser restores would show an old draft, or still be waiting for its form.
addEventListener("pageshow", ({ persisted }) => persisted && location.reload());
document.addEventListener("DOMContentLoaded", () => {
  const url = new URL(location.href);
  url.searchParams.delete("done");
  history.replaceState(null, "", url);
  localize(document);
  labelCells(document);
  updateFields();
  markCurrent();
  all("[data-press-on-load]")[0]?.click();
  setTimeout(poll, POLL_INTERVAL_MS);
});
