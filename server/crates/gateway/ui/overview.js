// The cluster's health. For each problem: its effect on clients, and how to fix it.

import { isProxied } from "./api.js";
import {
  bar,
  command,
  count,
  date,
  duration,
  facts,
  gettingStarted,
  h,
  icon,
  number,
  patch,
  size,
  steps,
  table,
  time,
} from "./elements.js";
import { LEFT, firstSampleIndex, plot } from "./plot.js";
import { requestedRemovals } from "./recent.js";

const EVENTS_SHOWN = 5;
export const names = (members) => new Intl.ListFormat("en").format(members.map(({ name }) => name));
// The default of --max-request-bytes.
const REQUEST_BYTES_MAX = 1.5 * 2 ** 20;
// A read-only web UI does not have these tasks, and shows their commands instead.
const TASK_COMMANDS = {
  compact: "metastorectl compaction REVISION",
  alarm: "metastorectl alarm disarm",
  remove: "metastorectl member remove ID",
};
const taskLink = (id, text) => h("a", { href: `#/maintenance?open=${id}`, "data-task": id }, text);
const spaceSteps = () => [
  ["Delete old versions of keys.", taskLink("compact", "Compact the history")],
  [
    "See what fills the store.",
    h("a", { href: "#/keys?sort=bytes" }, "Show prefixes by size"),
    command("metastorectl usage"),
  ],
  ["Allow writes again.", taskLink("alarm", "Disarm the alarm")],
];

// Returns the step for restarting a member. Operator-managed members have the address
// POD.SERVICE.NAMESPACE.svc.
function restartStep({ name, host }) {
  const [, pod, namespace] = host?.match(/^([^.]+)\.[^.]+\.([^.]+)\.svc/) ?? [];
  return pod
    ? [
        `If ${name} is down, the operator restarts it. If it stays down, inspect its Pod:`,
        command(`kubectl describe pod ${pod} -n ${namespace}`),
      ]
    : [`If ${name} is down, restart it${host ? ` on ${host}` : ""}. It catches up automatically.`];
}

// Returns ways to see other members. Their addresses are hidden until the user logs in. A browser
// that needs the proxy for this member cannot open the others directly.
export function memberLinks(members) {
  const reachable = members.filter(({ address }) => /^https?:/.test(address));
  if (!isProxied) return reachable.map(({ name, address }) => h("a", { href: `${address}/ui/` }, name));
  const [, namespace] = members[0]?.host?.match(/^[^.]+\.[^.]+\.([^.]+)\.svc/) ?? [];
  if (namespace) return [command(`kubectl get metastoreclusters,pods -n ${namespace}`)];
  return [
    h("span", "Run the proxy for each of them, with your other flags:"),
    ...(reachable.length ? reachable : [{ address: "URL" }]).map(({ address }) =>
      command(`metastorectl ui --endpoints ${address}`),
    ),
  ];
}

// Each rule detects one problem, and returns its severity, a headline, the effect on clients, and
// the steps to fix it. The first rule that applies provides the view's headline.
// A rule states only what this member knows: it cannot tell a member that is down from a network
// partition. The thresholds are those of the alerts in charts/metastore-operator/files/rules.yaml.
const RULES = [
  ({ isProxyLost, now }) =>
    isProxyLost && [
      "warn",
      `The proxy on your machine stopped at ${time(now, false)}.`,
      "This says nothing about the cluster. This page shows the last known state.",
      [["Close this tab. Run metastorectl ui or kubectl metastore ui again, and open the new URL."]],
    ],
  ({ isUnresponsive, has_joined: hasJoined, local, members }) =>
    (isUnresponsive || !hasJoined) &&
    requestedRemovals.has(local.id) && [
      "warn",
      `${local.name} has stopped serving, after you asked to remove it.`,
      "A removed member exits, and cannot rejoin with its data. This page shows the last known state.",
      [
        [
          `On another member, check that ${local.name} is no longer listed:`,
          ...memberLinks(members.filter((member) => member !== local)),
        ],
      ],
    ],
  ({ isUnresponsive, now, local, up }) =>
    isUnresponsive && [
      "bad",
      `${local.name} stopped responding at ${time(now, false)}.`,
      "This page shows the last known state.",
      [
        up.length > 1 && [
          "Check the cluster from another member:",
          ...memberLinks(up.filter((member) => member !== local)),
        ],
        restartStep(local),
      ].filter(Boolean),
    ],
  // A repair empties the store, so the member does not know its cluster until it has a new copy.
  ({ has_joined: hasJoined, local: { corruption } }) =>
    !hasJoined &&
    corruption && [
      corruption.state === "corrupt" ? "bad" : "warn",
      `The storage of this member is ${corruption.state}.`,
      "It serves no clients until it has copied the data from the other members, which needs a quorum of them.",
      [[corruption.detail], ["If other members are down, restart them. Do not stop or remove any of them."]],
    ],
  ({ has_joined: hasJoined }) =>
    !hasJoined && [
      "warn",
      "This member has not joined its cluster yet.",
      "It serves clients once it has reached a quorum and caught up.",
      [
        ["Start the other members of --initial-cluster."],
        [
          "If they are running, check the network to their peer URLs. This member's log names the peers that it cannot reach.",
        ],
      ],
    ],
  ({ down, hasQuorum, isReady }) =>
    !hasQuorum && [
      "bad",
      "This member cannot reach a quorum.",
      `It gets no response from ${names(down)}, so it serves ${isReady ? "only serializable reads, which may be stale" : "no clients yet"}. The other members may still be serving.`,
      [
        ["First check the other members.", ...memberLinks(down)],
        [
          "If they are serving, this member is cut off: fix the network. Do not force a new cluster, which would cause a split brain.",
        ],
        restartStep(down[0]),
        ["Only if you have confirmed that a quorum is permanently lost:", taskLink("recover", "Disaster recovery")],
      ],
    ],
  ...[
    ["bad", "corrupt"],
    ["warn", "being repaired"],
  ].map(([level, state]) => ({ up, tolerance }) => {
    const corrupt = up.filter(({ corruption }) => corruption?.state === state);
    return (
      corrupt.length > 0 && [
        level,
        `The storage of ${names(corrupt)} is ${state}.`,
        tolerance < 0
          ? "Too few members are intact, so requests may fail. Damaged data is not served."
          : "The other members are serving all clients. Do not stop or remove any of them.",
        [
          ...corrupt.map(({ name, corruption }) => [`${name}: ${corruption.detail}`]),
          ["Look for the cause in the kernel log and the disk's SMART data."],
        ],
      ]
    );
  }),
  ({ has_leader: hasLeader }) =>
    !hasLeader && [
      "warn",
      "This member has no leader.",
      "Writes sent to this member wait until a leader is elected. An election usually takes a second or two.",
    ],
  ({ isReady }) =>
    !isReady && ["warn", "This member is catching up.", "It serves clients once it has applied all committed entries."],
  ({ alarms }) =>
    alarms.some(({ type, isKnownMember }) => type === "CORRUPT" && !isKnownMember) && [
      "bad",
      "A CORRUPT alarm names no current member.",
      "Writes are rejected. Reads may return outdated or incorrect data.",
      [
        ["If this cluster was the source of a live migration, keep the alarm: it prevents a split brain."],
        [
          "If the alarm has no member ID, the members disagree. Save a snapshot of each, and restore one.",
          command("metastorectl alarm list"),
        ],
        ["If it names a corrupt member that you have removed:", taskLink("alarm", "Disarm the alarm")],
      ],
    ],
  ({ alarms }) =>
    alarms.some(isCorruptMemberAlarm) && [
      "bad",
      `The data of ${names(alarms.filter(isCorruptMemberAlarm))} differs from the other members.`,
      "Writes are rejected. Reads from that member may return incorrect data.",
      [
        ["Replace the member. The new one gets a copy of the data.", taskLink("remove", "Remove it")],
        ["Allow writes again.", taskLink("alarm", "Disarm the alarm")],
      ],
    ],
  // One large write raises the alarm while the store is well below its quota.
  ({ isOutOfSpace, sizeAtAlarm, up, fullDisks, used, quota }) => {
    if (!isOutOfSpace || fullDisks.length || up.some(isNearQuota)) return false;
    const room = Math.min(...up.map((member) => (member.quota ? member.quota - member.size : Infinity)));
    const hasRoomAgain = used < sizeAtAlarm && room > REQUEST_BYTES_MAX;
    const usage = `uses ${size(used)}${quota ? ` of ${size(quota)}` : ""}.`;
    const limit = room < Infinity ? ` Writing more than ${size(room)} raises the alarm again.` : "";
    return [
      "bad",
      "Writes are rejected until the NOSPACE alarm is disarmed.",
      hasRoomAgain ? `The store has room again: it ${usage}` : `The store ${usage}${limit}`,
      spaceSteps().slice(hasRoomAgain ? -1 : 0),
    ];
  },
  ({ isOutOfSpace, up, fullDisks, quota }) =>
    isOutOfSpace &&
    (fullDisks.length > 0 || up.some(isNearQuota)) && [
      "bad",
      "The store is full, and writes are rejected.",
      `Its quota is ${size(quota)}. Reads and deletions still work.`,
      spaceSteps(),
    ],
  ({ stall }) =>
    stall && [
      "bad",
      "Replication from the source cluster has stalled.",
      `Clients of this cluster can neither write nor read current data: ${stall}`,
      [["Check the source cluster.", command("metastorectl mirror status")]],
    ],
  ({ up }) => {
    const slow = up.filter(({ slowness }) => slowness);
    return (
      slow.length > 0 && [
        "warn",
        `${names(slow)} is much slower than the other members.`,
        "A slow leader transfers its leadership. A member whose disk has stalled stops serving clients.",
        [
          ...slow.map(({ name, slowness }) => [`${name}: ${slowness}`]),
          ["Check that machine's CPU limit, network and disk."],
        ],
      ]
    );
  },
  ({ stopped, tolerance }) =>
    stopped.length > 0 && [
      "warn",
      `${names(stopped)} stopped responding at ${time(stopped[0].lastSeen, false)}.`,
      `A quorum is still available. ${tolerance > 0 ? `The cluster tolerates ${count(tolerance, "more failure")}.` : "If one more fails, writes stop."}`,
      [
        restartStep(stopped[0]),
        ["If its disk or machine is lost, replace the member.", taskLink("remove", "Remove it")],
      ],
    ],
  ({ unstarted }) =>
    unstarted.length > 0 && [
      "warn",
      `The new member on ${unstarted[0].host} has not started yet.`,
      "A quorum is still available.",
      [
        ["Start it with --initial-cluster-state=existing."],
        ["If it was added by mistake:", taskLink("remove", "Remove it")],
      ],
    ],
  ({ fullDisks }) =>
    fullDisks.length > 0 && [
      "warn",
      `The disk of ${names(fullDisks)} is nearly full: ${size(Math.min(...fullDisks.map(({ free }) => free)))} left.`,
      "When the disk is full, the member exits.",
      [["Delete other files on that disk, or enlarge it."]],
    ],
  ({ alarms, local, used, quota }) =>
    !alarms.length &&
    isNearQuota(local) && [
      "warn",
      `The store is ${Math.floor((used / quota) * 100)} % full.`,
      "When it is full, writes are rejected.",
      [["Delete old versions of keys.", taskLink("compact", "Compact the history")]],
    ],
  ({ history }) =>
    history?.lag_seconds > 60 && [
      "warn",
      `The archive is ${duration(history.lag_seconds)} behind.`,
      "Clients are not affected, but a compaction may leave a gap in the archive.",
      [[history.error || "Check the archiver's log."]],
    ],
  ...[
    [
      ({ sustainedSync }) => sustainedSync > 0.128,
      "The disk is slow",
      "Writes are delayed.",
      "Look for other processes that use this disk.",
    ],
    [
      ({ sustainedLatency }) => sustainedLatency > 0.5,
      "Requests are slow",
      "Clients may time out.",
      "Look for large reads and for high CPU usage.",
    ],
    [
      ({ behind }) => behind > 10000,
      "Replication is lagging",
      "Until the member has caught up, the cluster tolerates one failure fewer.",
      "Check its network and its disk.",
    ],
  ].map(
    ([exceedsThreshold, title, effect, step]) =>
      ({ up }) =>
        up.some(exceedsThreshold) && ["warn", `${title}: ${names(up.filter(exceedsThreshold))}.`, effect, [[step]]],
  ),
];

const isCorruptMemberAlarm = ({ type, isKnownMember }) => type === "CORRUPT" && isKnownMember;
const isNearQuota = ({ size: used, quota }) => quota && used > quota * 0.9;
// Whether the free space is unknown, more than 10% of the disk, or more than the store's quota.
const hasFreeSpace = ({ free, disk, quota }) => free === null || free > disk * 0.1 || (quota && free > quota);

// Returns how many more voters may fail before writes stop.
function toleratedFailures(members) {
  const voters = members.filter(({ isVoter }) => isVoter);
  return Math.ceil(voters.length / 2) - 1 - voters.filter(({ isUp, corruption }) => !isUp || corruption).length;
}

// Returns the detected problems, most severe first.
export function problems(status) {
  const { members, hasQuorum, isUnresponsive } = status;
  const [down, up] = [false, true].map((isUp) => members.filter((member) => member.isUp === isUp));
  const [unstarted, stopped] = [false, true].map((isStarted) => down.filter((peer) => peer.isStarted === isStarted));
  const local = members.find(({ id }) => id === status.member);
  const { size: used, quota } = local;
  const fullDisks = up.filter((member) => !hasFreeSpace(member));
  return RULES.map((rule) =>
    rule({
      ...status,
      down,
      unstarted,
      stopped,
      up,
      local,
      tolerance: toleratedFailures(members),
      used,
      quota,
      fullDisks,
    }),
  )
    .filter(Boolean)
    .slice(0, hasQuorum && status.has_joined && !isUnresponsive ? 3 : 1);
}

// Without a login, the status says nothing about the other members' storage or about the archive.
export const ANONYMOUS_VERDICT = "No problems are visible without a login.";

function healthSummary(status, isReadOnly) {
  const { members, mirroring, revisionsBehind } = status;
  const detected = problems(status);
  if (!detected.length && status.keys === 0 && !status.is_anonymous) return [icon("ok"), gettingStarted(isReadOnly)];
  const [level, headline, effect, items] = detected[0] ?? [
    "ok",
    status.is_anonymous ? ANONYMOUS_VERDICT : "All is well.",
    mirroring
      ? `This cluster is mirroring a source cluster, which is authoritative. Revisions behind: ${number(Math.max(0, revisionsBehind))}.`
      : members.length > 1
        ? `All ${members.length} members are responding.${status.is_anonymous ? "" : ` The cluster tolerates ${count(toleratedFailures(members), "failure")}.`}`
        : "This cluster has a single member. With three, it would tolerate one failure.",
    status.is_anonymous && [["Log in to check the other members' storage and the archive."]],
  ];
  return [
    icon(level),
    h("h1", headline),
    h("p", effect),
    items && steps(items.map(([text, ...rest]) => [h("span", text), rest])),
    detected.slice(1).map(([, text]) => h("p", `Also: ${text}`)),
  ];
}

const PLOTS = [
  {
    title: "Requests",
    hint: "Reads, writes and transactions per second",
    read: (row) => row.requests,
    text: (value) => `${number(value)} /s`,
    isSum: true,
  },
  {
    title: "Latency (p99)",
    hint: "99th percentile of the request latency",
    read: (row) => row.p99,
    text: duration,
    isLogarithmic: true,
  },
  {
    title: "Disk sync (p99)",
    hint: "99th percentile of the log's fsync latency. Each write waits for a sync on a quorum",
    read: (row) => row.sync,
    text: duration,
    isLogarithmic: true,
  },
  { title: "Store", hint: "All keys with their history", read: (row) => row.size, text: size, base: 2 },
  { title: "Watchers", hint: "Open watches", read: (row) => row.watchers, text: number, isSum: true },
];

const orDash = (value, format) => (value === null ? "–" : format(value));
const memberRow = ({ id, name, address, isLocal, isUp, isStarted, isStarting, role, corruption, uptime, ...row }) => [
  [
    h("span.swatch"),
    h("strong", name),
    " ",
    corruption
      ? h("span.bad", `${role}, ${corruption.state}`)
      : isUp
        ? h("span.soft", role, isStarting && ", starting")
        : h("span.bad", isStarted ? "no response" : "not started yet"),
    isLocal && h("span.soft", " (this member)"),
    facts([address, name !== id && `ID ${id}`]),
  ],
  row.size === null
    ? "–"
    : row.quota
      ? [bar(row.size, row.quota, row.size > row.quota * 0.9), `${size(row.size)} of ${size(row.quota)}`]
      : size(row.size),
  orDash(row.behind, number),
  orDash(row.sync, duration),
  orDash(row.p99, duration),
  orDash(row.cpu, (cores) => `${number(cores * 100)} %`),
  orDash(row.memory, size),
  orDash(row.version, String),
  orDash(uptime, (seconds) => duration(Math.max(1, seconds))),
];
const HALF_A_DAY_MILLISECONDS = 43200000;
const eventTime = (at) => (Date.now() - at < HALF_A_DAY_MILLISECONDS ? time(at, false) : date(at));

export async function show({ main, signal, status, isReadOnly }) {
  let cursor = null;
  // The highlighted member: the hovered one, or the leader by default.
  let selectedId = null;
  const plots = PLOTS.map(plot);
  const [summary, members, title, events, footer] = [
    h("section.verdict", { "aria-live": "polite" }),
    h("section"),
    h("h2"),
    h("ol"),
    h("div"),
  ];
  const grid = h(
    "div.plots",
    {
      tabindex: 0,
      role: "group",
      "aria-label": "Measurements. Left and right move through time, up and down choose a member.",
    },
    plots.map(({ element }) => element),
    h("section.events", h("h3", "Events"), events),
  );

  // `draw` measures the plot width before it changes the DOM, so that the browser does not reflow
  // once per plot.
  let width = 0;
  let focus = 0;
  function draw() {
    width = plots[0].element.clientWidth;
    const first = firstSampleIndex(status);
    const times = status.times.slice(first);
    const minutes = Math.round((times.at(-1) - times[0]) / 60000);
    const leader = status.members.findIndex(({ role }) => role === "leader");
    focus = Math.max(
      0,
      status.members.findIndex(({ id }) => id === selectedId),
      selectedId ? 0 : leader,
    );
    title.textContent =
      cursor !== null ? `At ${time(times[cursor])}` : minutes > 1 ? `Last ${minutes} minutes` : "Last minute";
    for (const [index, chart] of plots.entries())
      chart.draw({
        ...status,
        width,
        first,
        focus,
        cursor,
        limit: PLOTS[index].base && status.members.find(({ quota }) => quota)?.quota,
      });
    const newTable = table(
      "Members",
      ["Member", "Store", " Entries behind", " Disk sync", " Latency", " CPU", " Memory", " Version", " Uptime"],
      status.members.map(memberRow),
    );
    const rows = [...newTable.tBodies[0].rows];
    rows[focus].className = "focus";
    if (members.childElementCount) patch(members.querySelector("tbody"), rows);
    else members.append(newTable);
  }
  const lastIndex = () => status.times.length - 1 - firstSampleIndex(status);
  const moveCursor = (index) => {
    cursor = index === null ? null : Math.max(0, Math.min(lastIndex(), Math.round(index)));
    draw();
  };
  grid.addEventListener("pointermove", ({ target, clientX }) => {
    const box = target.closest("figure svg")?.getBoundingClientRect();
    moveCursor(box ? ((clientX - box.left - LEFT) / (box.width - LEFT)) * lastIndex() : null);
  });
  for (const name of ["pointerleave", "blur"]) grid.addEventListener(name, () => moveCursor(null));
  grid.addEventListener("keydown", (event) => {
    const { key } = event;
    if (/^Arrow(Left|Right)$/.test(key)) moveCursor((cursor ?? lastIndex()) + (key === "ArrowLeft" ? -1 : 1));
    const member = status.members[focus + { ArrowUp: -1, ArrowDown: 1 }[key]];
    if (!member) return;
    event.preventDefault();
    selectedId = member.id;
    draw();
  });
  members.addEventListener("pointerover", ({ target }) => {
    const row = target.closest("tbody tr");
    if (row) {
      selectedId = status.members[row.rowIndex - 1].id;
      draw();
    }
  });

  let summaryText = "";
  function render() {
    const next = h("div", healthSummary(status, isReadOnly));
    for (const task of isReadOnly ? next.querySelectorAll("[data-task]") : [])
      if (TASK_COMMANDS[task.dataset.task]) task.replaceWith(command(TASK_COMMANDS[task.dataset.task]));
    // Update only on change, because screen readers announce every update.
    if (summaryText !== next.textContent) {
      summaryText = next.textContent;
      summary.replaceChildren(...next.childNodes);
    }
    patch(
      events,
      status.events
        .slice(0, EVENTS_SHOWN)
        .map((event) => h("li", h("time", eventTime(event.at)), h(`span.${event.level}`, event.text))),
    );
    footer.replaceChildren(
      facts([
        status.keys !== null && count(status.keys, "key"),
        `revision ${number(status.revision)}`,
        status.history && `archive ${duration(Math.ceil(status.history.lag_seconds))} behind`,
        `term ${status.term}`,
        `MetaStore ${status.version}`,
        `etcd API ${status.etcd_version}`,
        `cluster ${status.cluster}`,
      ]),
    );
    draw();
  }
  main.append(summary, members, title, grid, footer);
  render();
  const resizeObserver = new ResizeObserver(() => {
    if (plots[0].element.clientWidth !== width) draw();
  });
  resizeObserver.observe(grid);
  signal.addEventListener("abort", () => resizeObserver.disconnect(), { once: true });
  document.addEventListener(
    "status",
    ({ detail }) => {
      status = detail;
      render();
    },
    { signal },
  );
}
