// Maintenance actions. A confirmation dialog shows each action's purpose, duration and impact on
// clients.

import { isRunning, perform } from "./actions.js";
import { WRITE_TIMEOUT_MILLISECONDS, call, stream } from "./api.js";
import { fromBase64 } from "./bytes.js";
import { openDialog, command, dropParameter, duration, h, size, steps, table } from "./elements.js";
import { ANONYMOUS_VERDICT, memberLinks, names, problems } from "./overview.js";
import { requestedRemovals, revisionBefore } from "./recent.js";

// A rough estimate. The real speed depends on the disk and the network.
const SNAPSHOT_BYTES_PER_SECOND = 200 * 2 ** 20;
// The last message of a snapshot is its SHA-256 digest.
const SNAPSHOT_DIGEST_BYTES = 32;
const RETENTION_SECONDS = { "the last 15 minutes": 885, "the last 5 minutes": 300, "only current values": 0 };
const ALL_MEMBERS = "all, one at a time";
const decimalId = (id) => BigInt(`0x${id}`).toString();
// Without a timeout, the outcome would never be reported if the member hangs.
const send = (path, message) => call(path, message, AbortSignal.timeout(WRITE_TIMEOUT_MILLISECONDS));

async function download(report, signal) {
  const parts = [];
  let bytes = 0;
  let isComplete = false;
  for await (const { blob, remaining_bytes: remaining } of stream("maintenance/snapshot", {}, signal)) {
    parts.push(fromBase64(blob));
    bytes += parts.at(-1).length;
    isComplete = !Number(remaining ?? 0) && parts.at(-1).length === SNAPSHOT_DIGEST_BYTES;
    report(size(bytes));
  }
  if (!isComplete) throw new Error("The download broke off, so nothing was saved.");
  const url = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  h("a", { href: url, download: "snapshot.db" }).click();
  URL.revokeObjectURL(url);
}

async function compact(period) {
  // To keep only current values, fetch the current revision: the polled status is a second old.
  const revision = RETENTION_SECONDS[period]
    ? String(revisionBefore(RETENTION_SECONDS[period]))
    : await send("maintenance/status").then(
        ({ header }) => header.revision,
        (error) => {
          throw Object.assign(error, { isOutcomeUnknown: false });
        },
      );
  try {
    await send("kv/compaction", { revision });
    return "";
  } catch (error) {
    if (!error.reason?.includes("has been compacted")) throw error;
    return "The history was already compacted that far, so nothing was deleted.";
  }
}

// Defragments the members that respond. Fails if that leaves any of them out.
async function defragment(members, report) {
  const done = [];
  const progress = () => (done.length ? ` Defragmented: ${names(done)}.` : "");
  for (const member of members.filter(({ isUp }) => isUp)) {
    report(member.name);
    await call("maintenance/defragment", { member: decimalId(member.id) }).catch((error) => {
      throw Object.assign(error, { message: `${member.name}: ${error.message}${progress()}` });
    });
    done.push(member);
  }
  const skipped = members.filter(({ isUp }) => !isUp);
  if (skipped.length) throw new Error(`Skipped for lack of a response: ${names(skipped)}.${progress()}`);
}

async function removeMember({ id, name }) {
  requestedRemovals.add(id);
  await send("cluster/member/remove", { ID: decimalId(id) }).catch((error) => {
    // A browser repeats a request whose connection closes, and the first attempt may have worked.
    if (error.reason?.includes("member not found")) return;
    if (!error.isOutcomeUnknown) requestedRemovals.delete(id);
    throw Object.assign(error, { message: `${name}: ${error.message}` });
  });
  return `${name} is no longer a member.`;
}

export async function show({ main, parameters, signal, reportError, status, isReadOnly, refreshStatus }) {
  const statusLine = h("p", { role: "status" });
  // Shows the cluster's worst problem.
  function renderState() {
    const [problem] = problems(status);
    const advice = problem
      ? [problem[1], " ", h("a", { href: "#/overview" }, "See what to do")]
      : status.is_anonymous
        ? ANONYMOUS_VERDICT
        : "No action is needed.";
    const next = h("p", advice);
    if (statusLine.textContent !== next.textContent) statusLine.replaceChildren(...next.childNodes);
  }
  async function transferLeadership(target) {
    // There may have been an election while the dialog was open.
    const leader = status.members.find(({ role }) => role === "leader");
    if (!leader) throw new Error("This member has no leader. Try again in a few seconds.");
    await send("maintenance/transfer-leadership", { member: decimalId(leader.id), targetID: decimalId(target) });
    // The next dialog must name the new leader.
    await refreshStatus();
  }
  // Returns the actions that apply to this cluster now. `run` receives the choices from the dialog,
  // followed by the arguments of `perform`.
  function tasks() {
    const { members, alarms } = status;
    const [down, up] = [false, true].map((isUp) => members.filter((member) => member.isUp === isUp));
    const local = members.find(({ id }) => id === status.member);
    const leader = up.find(({ role }) => role === "leader");
    const followers = up.filter((member) => member !== leader && member.isVoter);
    const dropdown = (label, name, options) =>
      h(
        "label",
        label,
        h(
          "select",
          { name, required: true },
          options.map((option) => h("option", { value: option.id ?? option }, option.name ?? option)),
        ),
      );
    // One type at a time, so that disarming NOSPACE does not also disarm CORRUPT.
    const alarmType = ["NOSPACE", "CORRUPT"].find((name) => alarms.some(({ type }) => type === name));
    const alarmsToDisarm = alarms.filter(({ type }) => type === alarmType);
    const retention = Object.keys(RETENTION_SECONDS).filter((text) => revisionBefore(RETENTION_SECONDS[text]));
    return [
      !status.hasQuorum && {
        id: "recover",
        title: "Disaster recovery",
        text: "Use this only if the quorum is permanently lost. If other members are still serving, this causes a split brain. Writes that never reached the surviving member are lost.",
        estimate: "a few seconds",
        effect: "Writes work again",
        action: "Show how",
        field: steps([
          [
            "Check each of the other members. If one of them accepts writes, stop here and fix the network.",
            ...memberLinks(down),
          ],
          [
            "If the operator manages this cluster, skip the other steps and see",
            command("kubectl metastore recover --help"),
          ],
          [
            "Choose the intact voter with the highest Raft index. To see each member's index, run",
            command("metastorectl endpoint status -w table"),
          ],
          ["Stop all other members, and make sure that they cannot start again."],
          [
            "A damaged member may have newer writes. If its files still exist, stop all members, and check with",
            command("metastoreutl recover DIR..."),
          ],
          ["Restart the chosen voter with", command("--force-new-cluster")],
          ["Remove that flag, or the next restart removes all other members again."],
          ["Add new members, with empty data directories."],
        ]),
      },
      status.is_admin &&
        status.isReady && {
          id: "snapshot",
          title: "Download a snapshot",
          text: `Saves all keys, leases and users in one file of ${size(local.size)}, which etcd can read, too.`,
          estimate: `about ${duration(Math.max(1, local.size / SNAPSHOT_BYTES_PER_SECOND))}`,
          effect: "None",
          action: "Download",
          isRead: true,
          run: (_, report, stopped) => download(report, stopped),
        },
      ...(isReadOnly || !status.is_admin || !status.isReady
        ? []
        : [
            leader && {
              id: "compact",
              title: "Compact the history",
              text: "Deletes old versions of keys. Kubernetes does this every 5 minutes.",
              estimate: "a few minutes",
              effect: "Old revisions cannot be read",
              action: "Compact",
              field: dropdown("Keep", "retention", retention),
              run: ({ retention: period }) => compact(period),
            },
            alarmType && {
              id: "alarm",
              title: "Disarm the alarm",
              text:
                alarmType === "CORRUPT"
                  ? "Disarm CORRUPT only after removing the corrupt member. On the source of a live migration, disarming causes a split brain."
                  : "NOSPACE is raised again if the store is still full.",
              estimate: "instant",
              effect: alarmsToDisarm.length < alarms.length ? "Another alarm still blocks writes" : "Writes work again",
              action: "Disarm",
              isDangerous: alarmType === "CORRUPT",
              run: async () => {
                for (const { type, member } of alarmsToDisarm)
                  await send("maintenance/alarm", { action: "DEACTIVATE", alarm: type, memberID: decimalId(member) });
              },
            },
            {
              id: "defragment",
              title: "Defragment a member",
              text: "Reclaims unused disk space. The store also does this automatically over time.",
              estimate: "a few minutes",
              effect: "Responses are slightly slower",
              action: "Defragment",
              field: dropdown("Member", "member", [
                local,
                ...up.filter((member) => member !== local),
                ...(up.length > 1 ? [ALL_MEMBERS] : []),
              ]),
              run: ({ member: target }, report) =>
                defragment(
                  status.members.filter(({ id }) => target === ALL_MEMBERS || id === target),
                  report,
                ),
            },
            followers.length > 0 &&
              leader && {
                id: "leader",
                title: "Transfer leadership",
                text: `Makes another member the leader instead of ${leader.name}. Do this before stopping the leader.`,
                estimate: "less than a second",
                effect: "Writes pause briefly",
                action: "Transfer",
                field: dropdown("New leader", "target", followers),
                run: ({ target }) => transferLeadership(target),
              },
            leader &&
              members.length > 1 && {
                id: "remove",
                title: "Remove a member",
                text: "The remaining members keep serving. You can then add a replacement.",
                estimate: "instant",
                effect: "Its clients fail over",
                action: "Remove",
                isDangerous: true,
                field: dropdown("Member", "member", [
                  { id: "", name: "Choose one" },
                  ...members.map(({ id, name, isUp, isStarted }) => ({
                    id,
                    name: isUp ? name : `${name} (${isStarted ? "no response" : "not started yet"})`,
                  })),
                ]),
                run: ({ member }) => removeMember(members.find(({ id }) => id === member)),
              },
          ]),
    ].filter(Boolean);
  }
  async function start({ title, text, estimate, effect, action, field, run, isDangerous, isRead }) {
    const input = await openDialog(
      title,
      text,
      run ? action : "Close",
      [field, h("p.soft", `Duration: ${estimate}. Impact on clients: ${effect.toLowerCase()}.`)],
      isDangerous,
    );
    if (!signal.aborted) dropParameter("open");
    if (!input || !run) return;
    // `perform` has reported the error.
    await perform(title, (...rest) => run(input, ...rest), { isRead }).catch(() => {});
  }
  const list = h("div");
  const render = () => {
    const available = tasks();
    const next = table(
      "Tasks",
      ["Task", "Duration", "Impact on clients", ""],
      available.map((task) => [
        [h("strong", task.title), h("p.soft", task.text)],
        task.estimate,
        task.effect,
        h(
          "button",
          { onclick: () => start(tasks().find(({ id }) => id === task.id) ?? task).catch(reportError) },
          `${task.action} …`,
        ),
      ]),
    );
    const restriction = !status.isReady
      ? "This member runs no maintenance until it has caught up."
      : !status.is_admin
        ? "Maintenance requires a user with the root role."
        : isReadOnly && "This web UI is read-only. Use metastorectl for the other tasks.";
    const content = h("div", available.length > 0 && next, restriction && h("p.tools", restriction));
    if (list.textContent !== content.textContent) list.replaceChildren(content);
    for (const [index, button] of list.querySelectorAll("button").entries())
      button.disabled = isRunning(available[index].title);
    renderState();
  };
  render();
  main.append(h("h1", "Maintenance"), statusLine, list);
  document.addEventListener(
    "status",
    ({ detail }) => {
      status = detail;
      render();
    },
    { signal },
  );
  document.addEventListener("actionchange", render, { signal });
  const requested = tasks().find(({ id }) => id === parameters.get("open"));
  if (requested) start(requested).catch(reportError);
  else dropParameter("open");
}
