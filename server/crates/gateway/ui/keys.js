// The Keys view: a tree of prefixes and a list of keys. key.js shows the selected key.

import { inputKey } from "./bytes.js";
import {
  FORBIDDEN_MESSAGE,
  enableArrowKeys,
  count,
  updateList,
  gettingStarted,
  prefixOf,
  h,
  icon,
  link,
  number,
  size,
} from "./elements.js";
import { create, showKey } from "./key.js";
import * as store from "./store.js";
import { show as watch } from "./watch.js";

const PAGE_SIZE = 100;
// Maximum number of prefixes that a member returns.
const PREFIXES_MAX = 1000;
// The delay between refreshes, as a multiple of the last refresh's duration. Limits the load on the
// member.
const BACKOFF_FACTOR = 50;
// Display names for prefixes, such as kubectl's "nodes" for "minions".
const ALIASES = { "/registry/": "Kubernetes", "/registry/minions/": "nodes" };

export async function show({ main, parameters: initialParameters, signal, status, reportError, isReadOnly, user }) {
  const expanded = new Set(["/registry/"]);
  const prefixCache = new Map();
  let sort = initialParameters.get("sort") ?? "id";
  let prefix = null;
  let names = [];
  let shownKey = null;
  // Set while the selected prefix contains no keys. The callback redraws the detail pane when the
  // first key appears.
  let onFirstKey = null;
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
          drawTree().catch(reportError);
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
            "aria-expanded": hasChildren ? String(isOpen) : null,
            "aria-selected": String(id === prefix),
            "--level": level,
          },
          icon("next"),
          name,
          number(keys),
          h("span.share", { "--share": `${(bytes / largest) * 100}%` }, isEstimate && "≈ ", size(bytes)),
        );
        return [row, isOpen ? await rows(id, level + 1) : []];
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

  function toggle(id, isOpen = !expanded.has(id)) {
    expanded[isOpen ? "add" : "delete"](id);
    prefixCache.delete(id);
    tree.ariaBusy = "true";
    drawTree()
      .catch(reportError)
      .finally(() => {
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

  // Shows the `known` names, and loads further pages until it has `minimum` names or reaches the
  // end.
  async function drawNames(known = [], minimum = PAGE_SIZE) {
    searchController.abort();
    searchController = new AbortController();
    const { signal: superseded } = searchController;
    // Stale results are dimmed during a slow search.
    list.ariaBusy = "true";
    const text = inputKey(search);
    let isPrefix = !text || text.includes("/");
    const matching = [...known];
    let page = null;
    try {
      do {
        const fetchPage = () =>
          store.names(
            isPrefix ? text : "",
            isPrefix ? "" : text,
            matching.at(-1)?.key ?? "",
            AbortSignal.any([signal, superseded]),
          );
        page = await fetchPage().catch((error) => {
          // A word search reads all keys. If permission is denied, retry with the text as a prefix.
          if (isPrefix || error.status !== 403) throw error;
          isPrefix = true;
          return fetchPage();
        });
        matching.push(...page.items);
      } while (page.items.length === PAGE_SIZE && matching.length < minimum);
    } catch (error) {
      if (error.status !== 403) throw error;
      // The user may have permission for just this key.
      const entry = text && (await store.read(text, 0, superseded).catch(() => null));
      superseded.throwIfAborted();
      if (entry) page = { count: matching.push({ key: text, bytes: entry.bytes.length }) };
    } finally {
      if (!superseded.aborted) list.ariaBusy = "false";
    }
    list.hidden = !page;
    names = page ? matching : [];
    const nameStart = isPrefix ? prefixOf(text).length : 0;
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
    if (names.length < page?.count)
      items.push(
        h("li", h("button.quiet", { onclick: () => drawMore().catch(reportError) }, `Show ${PAGE_SIZE} more`)),
      );
    updateList(list, items, selectedKey);
    const summary = page ? count(page.count, "key") : FORBIDDEN_MESSAGE;
    // Update only on change, because screen readers announce every update.
    if (total.textContent !== summary) total.textContent = summary;
    if (names.length) onFirstKey?.();
  }
  async function drawMore() {
    const { length } = names;
    await drawNames(names, length + PAGE_SIZE);
    list.querySelectorAll("a")[length]?.focus();
  }
  let pendingSearch = null;
  search.addEventListener("input", () => {
    pendingSearch = drawNames().catch(reportError);
  });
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
    return drawTree();
  };
  const readNames = () => drawNames([], names.length);
  const refresh = () => Promise.all([readTree(), readNames()]).catch(reportError);
  document.addEventListener("refresh", refresh, { signal });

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
        try {
          await read();
          ({ revision } = detail);
        } catch (error) {
          reportError(error);
        }
        const end = performance.now();
        nextRefreshAt = end + BACKOFF_FACTOR * (end - start);
      },
      { signal },
    );
  }
  autoRefresh(tree, readTree);
  autoRefresh(list, readNames);

  // Shows a live watch of the prefix while no key is selected.
  function showPrefix(view) {
    onFirstKey = names.length ? null : () => showPrefix(view);
    detailPane.replaceChildren(
      ...(names.length
        ? []
        : prefix
          ? [h("h1", "There are no keys here."), h("p.key", prefix)]
          : gettingStarted(isReadOnly).filter(Boolean)),
    );
    if (names.length) watch({ ...view, parameters: new URLSearchParams({ prefix }) }).catch(reportError);
    else store.waitForChange(prefix, view).then(refresh).catch(reportError);
  }

  // Lists the key ranges that the user can read. Shown when access to the prefix is denied.
  async function showPermissions(view) {
    detailPane.replaceChildren();
    const permissions = await (await import("./users.js")).readableBy(user, view.signal).catch(() => []);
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
    const view = {
      main: detailPane,
      parameters,
      signal: AbortSignal.any([signal, selectionController.signal]),
      status,
      reportError,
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
      drawTree().catch(reportError);
      await drawNames();
      view.signal.throwIfAborted();
    }
    for (const entry of list.querySelectorAll("a")) entry.ariaCurrent = String(entry.id === key);
    if (parameters.has("find")) search.select();
    if (parameters.has("new") && !isReadOnly && !document.querySelector("dialog[open]"))
      create(parameters.get("new")).catch(reportError);
    if (key) {
      showKey(view, key);
      return;
    }
    if (list.hidden) await showPermissions(view);
    else showPrefix(view);
  }
  await navigate(initialParameters);
  return navigate;
}
