// The Keys view: a tree of prefixes and a list of keys. key.js shows the selected key.

import { inputKey } from "./bytes.js";
import {
  FORBIDDEN_MESSAGE,
  enableArrowKeys,
  count,
  dropParameter,
  updateList,
  gettingStarted,
  prefixOf,
  h,
  icon,
  link,
  number,
  size,
} from "./elements.js";
import { errorReporter, withRetries } from "./errors.js";
import { create, showKey } from "./key.js";
import { extend, find } from "./search.js";
import * as store from "./store.js";
import { readableBy } from "./users.js";
import { show as watch } from "./watch.js";

const PAGE_SIZE = 100;
// Maximum number of prefixes that a member returns.
const PREFIXES_MAX = 1000;
// The delay between refreshes, as a multiple of the last refresh's duration. Limits the load on the
// member.
const BACKOFF_FACTOR = 50;
// A refresh that hung during an outage must not stop the updates for long.
const BACKOFF_MILLISECONDS_MAX = 60000;
// Display names for prefixes, such as kubectl's "nodes" for "minions".
const ALIASES = { "/registry/": "Kubernetes", "/registry/minions/": "nodes" };

export async function show({ main, parameters: initialParameters, signal, status, reportError, isReadOnly, user }) {
  const expanded = new Set(["/registry/"]);
  const prefixCache = new Map();
  let sort = initialParameters.get("sort") ?? "id";
  let prefix = null;
  // The result of the search: undefined until it is known, and null if permission is denied.
  let matches;
  let namesWanted = PAGE_SIZE;
  let wantsWords = false;
  let shownKey = null;
  // Set while the selected prefix contains no keys. The callback redraws the detail pane when the
  // first key appears.
  let onFirstKey = null;
  // Set while the detail pane waits for the first result for the selected prefix.
  let onMatches = null;
  let latestRender = 0;
  let selectionController = new AbortController();
  let searchController = new AbortController();

  const headers = Object.entries({ id: "Prefix", keys: "Keys", bytes: "Size" }).map(([column, title]) =>
    h(
      "button.quiet",
      {
        value: column,
        onclick: () => {
          sort = column;
          loadTree();
        },
      },
      title,
    ),
  );
  const tree = h("div", { role: "tree", "aria-label": "Prefixes" });
  const search = h("input.key", {
    type: "search",
    "aria-label": "A prefix, or words from the name",
    placeholder: "/prefix or words",
    spellcheck: "false",
    autocapitalize: "off",
  });
  const total = h("p.soft", { "aria-live": "polite" });
  const list = h("ul", { "aria-label": "Keys" });
  const detailPane = h("article");
  const newKeyButton =
    !isReadOnly &&
    h("button", { type: "button", onclick: () => create(inputKey(search)).catch(reportError) }, "New key");
  main.append(
    h("section.prefixes", h("div.heads", headers), tree),
    h(
      "section.names",
      h("form", { role: "search", onsubmit: (event) => event.preventDefault() }, search, newKeyButton),
      total,
      list,
    ),
    detailPane,
  );
  enableArrowKeys(tree);
  enableArrowKeys(list);

  async function rows(parent, level) {
    if (!prefixCache.has(parent)) prefixCache.set(parent, store.prefixes(parent, signal));
    const unsorted = await prefixCache.get(parent).catch((error) => {
      prefixCache.delete(parent);
      throw error;
    });
    const prefixes = unsorted.toSorted((a, b) => (sort === "id" ? 0 : b[sort] - a[sort]));
    const largest = Math.max(...prefixes.map(({ bytes }) => bytes), 1);
    const nodes = await Promise.all(
      prefixes.map(async ({ id, keys, bytes, isEstimate, hasChildren }) => {
        const isOpen = hasChildren && expanded.has(id);
        const children = isOpen ? await rows(id, level + 1) : [];
        const name = h(
          "span.name",
          id.slice(parent.length, -1).replace(/^\/(?=.)/, ""),
          h("span.soft", " ", ALIASES[id]),
        );
        const row = h(
          "a",
          {
            role: "treeitem",
            id,
            href: link({ prefix: id }),
            tabindex: -1,
            "aria-level": level,
            // A very large prefix can turn out to have no children.
            "aria-expanded": (isOpen ? children.length : hasChildren) ? String(isOpen) : null,
            "aria-selected": String(id === prefix),
            "--level": level,
          },
          icon("next"),
          name,
          number(keys),
          h("span.share", { "--share": `${(bytes / largest) * 100}%` }, isEstimate && "≈ ", size(bytes)),
        );
        return [row, children];
      }),
    );
    if (prefixes.length === PREFIXES_MAX)
      nodes.push(h("p.soft", { role: "treeitem", "aria-level": level }, "Use the search for more prefixes."));
    return nodes.flat(2);
  }

  async function drawTree() {
    latestRender += 1;
    const renderId = latestRender;
    const treeRows = await rows("", 1).catch((error) => {
      // A user who may read only one prefix cannot load the tree, but can still list and read those
      // keys.
      if (error.status !== 403) throw error;
      tree.hidden = true;
      return [];
    });
    if (renderId !== latestRender) return;
    updateList(tree, treeRows, prefix);
    for (const head of headers) head.ariaPressed = String(head.value === sort);
  }

  const loadTree = withRetries(drawTree, signal);

  function toggle(id, isOpen = !expanded.has(id)) {
    expanded[isOpen ? "add" : "delete"](id);
    prefixCache.delete(id);
    tree.ariaBusy = "true";
    loadTree().then(() => {
      tree.ariaBusy = "false";
    });
  }
  tree.addEventListener("click", (event) => {
    const row = event.target.closest("a");
    if (!row || (!event.target.closest(".icon") && row.id !== prefix)) return;
    event.preventDefault();
    toggle(row.id);
  });
  tree.addEventListener("keydown", ({ key, target }) => {
    if (/^Arrow(Left|Right)$/.test(key)) toggle(target.id, key === "ArrowRight");
  });

  // Repeats the search, or only loads further pages of the `known` result.
  async function drawNames(known) {
    searchController.abort();
    searchController = new AbortController();
    const superseded = AbortSignal.any([signal, searchController.signal]);
    // Stale results are dimmed during a slow search.
    list.ariaBusy = "true";
    const text = inputKey(search);
    try {
      const first = known ?? (await find(text, prefix, wantsWords, superseded));
      const all = first && (await extend(first, namesWanted, superseded));
      superseded.throwIfAborted();
      matches = all;
    } finally {
      if (!superseded.aborted) list.ariaBusy = "false";
    }
    list.hidden = !matches;
    const names = matches?.items ?? [];
    const nameStart = prefixOf(matches?.query.prefix ?? "").length;
    const selectedKey = new URLSearchParams(location.hash.split("?")[1]).get("key");
    const items = names.map(({ key, bytes }) =>
      h(
        "li",
        h(
          "a",
          {
            id: key,
            href: link({ key, prefix: prefixOf(key) === prefix ? undefined : prefix }),
            tabindex: -1,
            "aria-current": String(key === selectedKey),
          },
          h(
            "span.name",
            h("span.soft", prefixOf(key).slice(nameStart)),
            h("b", key.slice(Math.max(nameStart, prefixOf(key).length))),
          ),
          h("span.soft", size(bytes)),
        ),
      ),
    );
    if (names.length < matches?.count)
      items.push(
        h("li", h("button.quiet", { onclick: () => drawMore().catch(reportError) }, `Show ${PAGE_SIZE} more`)),
      );
    if (names.length && !matches.query.words && text !== prefix && text && !wantsWords)
      items.push(h("li", h("button.quiet", { onclick: searchWithinNames }, "Also search within names")));
    updateList(list, items, selectedKey);
    const summary = matches ? count(matches.count, "key") : FORBIDDEN_MESSAGE;
    // Update only on change, because screen readers announce every update.
    if (total.textContent !== summary) total.textContent = summary;
    if (onMatches) onMatches();
    else if (names.length) onFirstKey?.();
  }
  const loadNames = withRetries(() => drawNames(), signal);
  async function drawMore() {
    const { length } = matches.items;
    namesWanted = length + PAGE_SIZE;
    await drawNames(matches);
    reportError();
    list.querySelectorAll("a")[length]?.focus();
  }
  let pendingSearch = null;
  function startSearch(isWithinNames) {
    wantsWords = isWithinNames;
    namesWanted = PAGE_SIZE;
    pendingSearch = loadNames();
    return pendingSearch;
  }
  function searchWithinNames() {
    startSearch(true);
    search.focus();
  }
  search.addEventListener("input", () => startSearch(false));
  search.addEventListener("keydown", async ({ key }) => {
    if (!/^(ArrowDown|Enter)$/.test(key)) return;
    await pendingSearch;
    list.querySelector("a")?.focus();
  });
  document.addEventListener(
    "keydown",
    ({ key, target }) => {
      if (key === "e" && !target.closest("input, textarea, dialog")) document.querySelector("#edit")?.click();
    },
    { signal },
  );
  const readTree = () => {
    prefixCache.clear();
    return loadTree();
  };
  const refresh = () => Promise.all([readTree(), loadNames()]);
  document.addEventListener("refresh", refresh, { signal });

  document.addEventListener(
    "status",
    ({ detail }) => {
      status = detail;
    },
    { signal },
  );

  // Reloads a list whenever the store's revision changes.
  function autoRefresh(element, read) {
    let { revision } = status;
    let nextRefreshAt = 0;
    // A new search resets the backoff, because that search may be much faster than the previous
    // search.
    if (element === list)
      search.addEventListener("input", () => {
        nextRefreshAt = 0;
      });
    document.addEventListener(
      "status",
      async ({ detail }) => {
        const start = performance.now();
        if (
          detail.revision === revision ||
          start < nextRefreshAt ||
          document.hidden ||
          element.ariaBusy === "true" ||
          !element.checkVisibility()
        )
          return;
        nextRefreshAt = Infinity;
        await read();
        ({ revision } = detail);
        const end = performance.now();
        nextRefreshAt = end + Math.min(BACKOFF_FACTOR * (end - start), BACKOFF_MILLISECONDS_MAX);
      },
      { signal },
    );
  }
  autoRefresh(tree, readTree);
  autoRefresh(list, loadNames);

  // Shows a live watch of the prefix while no key is selected.
  function showPrefix(view) {
    const names = matches.items;
    onFirstKey = names.length ? null : () => showPrefix(view);
    detailPane.replaceChildren(
      ...(names.length
        ? []
        : prefix
          ? [h("h1", "There are no keys here."), h("p.key", prefix)]
          : gettingStarted(isReadOnly).filter(Boolean)),
    );
    if (names.length) watch({ ...view, parameters: new URLSearchParams({ prefix }), isEmbedded: true });
    else store.waitForChange(prefix, view).then(refresh, view.reportError);
  }

  // Lists the key ranges that the user can read. Shown when access to the prefix is denied.
  async function showPermissions(view) {
    detailPane.replaceChildren();
    const permissions = await readableBy(user, view.signal).catch(() => []);
    view.signal.throwIfAborted();
    if (permissions.length)
      detailPane.replaceChildren(
        h("h1", "You have access to these keys"),
        ...permissions.map(({ href, keys }) => h("p", h("a", { href }, keys))),
      );
  }

  async function navigate(parameters) {
    selectionController.abort();
    selectionController = new AbortController();
    onFirstKey = null;
    onMatches = null;
    const selected = AbortSignal.any([signal, selectionController.signal]);
    const view = {
      main: detailPane,
      parameters,
      signal: selected,
      status,
      reportError: errorReporter(selected),
      isReadOnly,
    };
    const key = parameters.get("key");
    // Loading may be slow, and the previous key's buttons must not appear under the new key's URL.
    if (key !== shownKey) detailPane.replaceChildren();
    shownKey = key;
    const newPrefix = parameters.get("prefix") ?? prefixOf(key ?? "");
    // A narrow screen shows only one of the three panes.
    main.dataset.part = key ? "value" : newPrefix || parameters.has("find") ? "names" : "prefixes";
    if (newPrefix !== prefix) {
      prefix = newPrefix;
      for (let end = newPrefix.indexOf("/", 1); end > 0; end = newPrefix.indexOf("/", end + 1))
        expanded.add(newPrefix.slice(0, end + 1));
      search.defaultValue = newPrefix;
      search.value = newPrefix;
      // Not awaited: a large tree loads slowly, and the key can be shown without it.
      loadTree();
      matches = undefined;
      await startSearch(false);
      view.signal.throwIfAborted();
    }
    for (const entry of list.querySelectorAll("a")) entry.ariaCurrent = String(entry.id === key);
    if (parameters.has("find")) search.select();
    if (parameters.has("new") && !isReadOnly && !document.querySelector("dialog[open]"))
      create(parameters.get("new")).then(() => dropParameter("new"), reportError);
    if (key) {
      showKey(view, key);
      return;
    }
    const showSelection = () => {
      onMatches = null;
      if (matches) showPrefix(view);
      else showPermissions(view).catch(view.reportError);
    };
    if (matches === undefined) onMatches = showSelection;
    else showSelection();
  }
  await navigate(initialParameters);
  return navigate;
}
