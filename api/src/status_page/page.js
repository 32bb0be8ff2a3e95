// Shows the cluster as this member sees it, and updates it every 2 seconds while the page is visible.
// All values are written as text, never as HTML.

const byId = id => document.getElementById(id);
// A proxy may serve this page below another path. So all requests are relative to the page.
const base = location.pathname.endsWith("/") ? location.pathname : location.pathname + "/";
const PAUSE = 2000;
const DEADLINE = 8000;
// The member needs much time to check a password, so requests for an approval are read less often.
const PAUSE_OF_APPROVALS = 60000;
const PAUSE_OF_ACTIVITY = 10000;
const MINUTE = 60;
const HOUR = 3600;
// Samples that are more seconds apart than this are not connected: the member was down.
const GAP = 90;
// A lag of this many bytes is shown at the top.
const NOTABLE_LAG = 1 << 20;

const ENDED = "Your login is no longer valid. Nothing was changed. Log in again.";
const CLASSES = { ok: "good", warning: "warn" };
// What each action does after its approval.
const APPROVED = {
  unprotect: "For one hour, this data directory can be replaced, for example by reinit.",
  lose: "For one hour, reinit may move this data directory into the quarantine, although it may have the only copy of confirmed commits.",
  forget: "The records of this cluster can then be removed from the store.",
  purge: "This entry of the quarantine is deleted at once. This cannot be undone.",
};

let login = null;
let overview = null;
let approvals = { list: [], due: 0, warnings: "" };
let activity = { read: null, due: 0 };
let silentSince = null;
const shown = new Map();

// An error whose message is a whole sentence for the reader.
class Told extends Error {}

async function request(path, options = {}) {
  const { authorize, ...rest } = options;
  const headers = { ...options.headers };
  if (login && authorize) headers.Authorization = headers.Authorization || login.header;
  // A proxy may need its cookie. But with cookies, the browser would ask for a refused password itself.
  const credentials = authorize ? "omit" : "same-origin";
  return fetch(base + path, {
    cache: "no-store", redirect: "manual", credentials, signal: AbortSignal.timeout(DEADLINE), ...rest, headers,
  });
}

async function readOverview() {
  const answer = await request("overview", { authorize: Boolean(login) });
  if (answer.type === "opaqueredirect" || answer.status === 401 || answer.status === 403) {
    throw new Told("The proxy in front of this member asks for a login: your session has ended. Load the page again.");
  }
  if (answer.status >= 502) throw new Error(`the proxy answers ${answer.status}`);
  const read = await answer.json().catch(() => null);
  if (!read?.reports) {
    throw new Told(`${base}overview does not come from matriarch. The proxy must send all paths below ${base} to the member.`);
  }
  return read;
}

function element(name, text, attributes = {}) {
  const made = document.createElement(name);
  if (text != null) made.textContent = text;
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  return made;
}

// Replaces the content of an element, but only if its data has changed. So focus and selection stay.
function fill(id, data, make) {
  const text = JSON.stringify(data);
  if (shown.get(id) === text) return;
  shown.set(id, text);
  byId(id).replaceChildren(...make(data));
}

const size = bytes => {
  if (typeof bytes !== "number") return "unknown";
  const units = ["bytes", "kB", "MB", "GB", "TB"];
  let unit = 0;
  while (bytes >= 1024 && unit < units.length - 1) { bytes /= 1024; unit += 1; }
  return `${unit ? bytes.toFixed(1) : bytes} ${units[unit]}`;
};
const leads = member => ["leader", "standby_leader"].includes(member.role);
const isWell = member => ["running", "streaming", "in archive recovery"].includes(member.state);
const ROLES = {
  leader: "PRIMARY (leader)", standby_leader: "standby leader", replica: "standby",
  sync_standby: "standby (synchronous)", quorum_standby: "standby (quorum)",
};
const time = seconds => new Date(seconds * 1000).toLocaleString();
const minute = seconds => new Date(seconds * 1000).toLocaleString([], { dateStyle: "short", timeStyle: "short" });
const members = () => overview?.cluster?.members ?? [];
const reportOf = name => overview.reports.find(report => report.name === name);
const lagOf = member => typeof member.replay_lag === "number" ? member.replay_lag : member.lag;
const isSilent = member => overview.silent.includes(member.name);
// A standby in the state running receives no WAL.
const follows = member => ["streaming", "in archive recovery"].includes(member.state) && !isSilent(member);
const isReadOnly = member => member.role === "leader" && reportOf(member.name)?.writable === false;

const lostMembers = () => [...overview.missing, ...overview.former].map(name => ({ name, role: "unknown", state: "gone" }));
const isDown = member => isSilent(member) || !isWell(member) || isReadOnly(member);

// The role from the store, unless the member itself says something else.
function roleOf(member) {
  if (leads(member) && isSilent(member)) return "leader, does not answer";
  if (isReadOnly(member)) return overview.store_answers ? "leader, takes no writes" : "former leader, takes no writes";
  if (!leads(member) && reportOf(member.name)?.writable) return "PRIMARY, but not the leader";
  return ROLES[member.role] ?? member.role;
}

// The address of a member's page. The store may hold any text, so only http and https are accepted.
function pageOf(member) {
  try {
    const url = new URL("/", member.api_url);
    // The members answer with and without TLS, and a browser does not know their authority.
    const own = new URL(members().find(one => one.name === overview.name)?.api_url ?? location.href);
    if (url.protocol === "https:" && own.protocol === "https:" && own.port === location.port) url.protocol = location.protocol;
    return ["http:", "https:"].includes(url.protocol) ? url.href : null;
  } catch {
    return null;
  }
}

// The texts of a row of the members. A cell is its title, its text, and whether it shows trouble.
function memberCells(member) {
  const report = reportOf(member.name);
  const obstacle = overview.obstacles[member.name];
  const canLead = leads(member) ? `It ${overview.store_answers ? "is" : "was"} the leader.` : obstacle === "" ? "Yes" : obstacle ? `No: ${obstacle}` : "Unknown";
  const disk = Math.max(...Object.values(report?.disks ?? {}));
  const [used, possible] = report?.connections ?? [];
  const state = isSilent(member) ? "does not answer" : member.state + (member.pending_restart ? ", must be restarted" : "");
  const lag = lagOf(member);
  return {
    name: member.name, isHere: member.name === overview.name, page: pageOf(member), leads: leads(member),
    role: roleOf(member), isDown: isDown(member),
    cells: [
      ["State", state, leads(member) ? !isWell(member) || isSilent(member) : !follows(member)],
      ["Timeline", String(member.timeline ?? "unknown")],
      ["Lag", leads(member) ? "none" : size(lag), !leads(member) && lag > 100e6],
      ["Disk", disk >= 0 ? `${Math.round(disk * 100)} % full` : "unknown", disk > 0.8],
      ["Connections", possible ? `${used} of ${possible}` : "unknown", used > possible * 0.8],
      ["Can lead", canLead, Boolean(obstacle) && !leads(member)],
    ],
  };
}

function cell([title, content, trouble]) {
  const made = element("td", null, { "data-name": title });
  if (trouble) made.className = "trouble";
  made.append(content);
  return made;
}

function memberRow(member) {
  const row = element("tr", null, { class: member.isDown ? "down" : member.leads ? "leader" : "" });
  const name = element("th", null, { scope: "row" });
  name.append(member.isHere || !member.page ? member.name : element("a", member.name, { href: member.page }));
  if (member.isHere) name.append(" (this page)");
  row.append(name, cell(["Role", element("span", member.role, { class: "role" })]), ...member.cells.map(cell));
  return row;
}

// The problems of the verdict, and what else waits for a person.
function attention() {
  const list = [...overview.verdict.findings, ...overview.sites.warnings];
  if (overview.operation) list.push(`Operation: ${overview.operation}. To watch or cancel it, run matriarchctl operation.`);
  const planned = overview.cluster?.scheduled_switchover;
  if (planned) list.push(`A switchover from ${planned.from ?? "the leader"} to ${planned.to ?? "the best standby"} is planned for ${planned.at}.`);
  for (const one of approvals.list) list.push(`${one.by} asks to ${one.act} ${one.object}. Reason: ${one.reason}. It must be approved by ${one.until}.`);
  return list;
}

function parent(name, children, attributes) {
  const made = element(name, null, attributes);
  made.append(...children);
  return made;
}

// A sentence, or a finding with the link to its help.
function withHelp(one) {
  if (!one.help) return [one.text ?? one];
  return [`${one.text} See `, element("a", one.help.replace(/[^?]$/, "$&."), { href: `${base}troubleshooting#${one.help.replace(/[^a-z]/gi, "")}` })];
}

const items = list => list.map(one => parent("li", withHelp(one)));

// The members as a tree of who streams from whom. One that streams from no member is a root.
function tree() {
  const left = [...members(), ...lostMembers()];
  const hasSource = member => overview.reports.some(report => report.standbys.includes(member.name));
  left.sort((a, b) => leads(b) - leads(a) || hasSource(a) - hasSource(b));
  const take = isNext => {
    const found = [];
    for (let at; (at = left.findIndex(isNext)) >= 0;) {
      const [member] = left.splice(at, 1);
      const report = reportOf(member.name);
      found.push({
        name: member.name, role: member.state === "gone" ? "gone" : roleOf(member),
        kind: isDown(member) ? "down" : leads(member) ? "leader" : "",
        facts: [member.site && `site ${member.site}`, member.host && `${member.host}:${member.port}`, report?.versions].filter(Boolean).join(", "),
        below: take(other => report?.standbys.includes(other.name)),
      });
    }
    return found;
  };
  return take(() => true);
}

const branches = list => list.map(({ name, role, kind, facts, below }) => parent("li", [
  parent("div", [element("b", name), ` ${role} `, element("small", facts)], { class: kind }),
  ...below.length ? [parent("ul", branches(below))] : [],
]));

function svg(name, attributes, ...children) {
  const made = document.createElementNS(document.getElementById("svg").content.firstChild.namespaceURI, name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  made.append(...children);
  return made;
}

// The time that the graphs show: from the first sample to the last sample or change, and at most an hour.
function timeRange(trends, changes) {
  const times = trends.flat().map(sample => sample.at);
  const end = Math.max(...times, ...changes);
  const start = Math.min(end - MINUTE, Math.max(end - HOUR, Math.min(...times)));
  return { start, span: end - start };
}

// The times at the start, in the middle and at the end of a graph.
function timeAxis({ start, span }) {
  const format = { timeStyle: span < 3 * MINUTE ? "medium" : "short", hourCycle: "h23" };
  const label = part => element("span", new Date((start + span * part) * 1000).toLocaleTimeString([], format));
  return parent("div", [0, 0.5, 1].map(label), { class: "axis" });
}

// One graph for each value, with a line for each member. A gap is a time without a value.
function graphs({ trends, changes }) {
  if (!trends.flat().length) return [element("p", "There are no samples yet. They are taken once a minute.")];
  const { start, span } = timeRange(trends, changes);
  const kinds = [["Lag", "lag", size], ["Commits", "commits", rate => `${rate} per s`], ["Connections", "connections", String],
    ["Disk", "disk", used => `${Math.round(used * 100)} %`]];
  return kinds.map(([title, key, format]) => {
    const highest = Math.max(0, ...trends.flat().filter(sample => sample.at >= start).map(sample => sample[key] ?? 0));
    const top = key === "disk" ? 1 : highest || 1;
    const point = (sample, at, all) => sample[key] == null || sample.at < start ? "" :
      `${all[at - 1]?.[key] == null || all[at - 1].at < Math.max(start, sample.at - GAP) ? "M" : "L"}${sample.at - start},${100 - sample[key] / top * 100}h0`;
    const caption = `${title}: up to ${format(highest)}`;
    return parent("figure", [element("figcaption", caption), svg("svg",
      { viewBox: `0 0 ${span} 100`, preserveAspectRatio: "none", role: "img", "aria-label": caption },
      svg("path", { class: "grid", d: `M0,0v100h${span}v-100M${span / 2},0v100` }),
      ...changes.filter(at => at > start).map(at => svg("path", { class: "change", d: `M${at - start},0v100` })),
      ...trends.map((samples, index) => svg("path", { class: `line${index % 5}`, d: samples.map(point).join("") }))),
      timeAxis({ start, span })]);
  });
}

function showPictures() {
  fill("tree", tree(), branches);
  const proxies = [...new Set(overview.reports.flatMap(report => report.proxies))].sort().join(", ") || "none seen";
  fill("facts", [`Synchronous mode: ${overview.synchronous_mode}. Store: ${overview.store}. Proxies: ${proxies}.`], texts => texts);
  const changes = overview.history.map(row => Date.parse(row[3]) / 1000).filter(Boolean);
  fill("graphs", { trends: Object.values(overview.trends), changes }, graphs);
  fill("legend", Object.keys(overview.trends), names => [
    ...names.map((name, index) => element("b", `● ${name} `, { class: `line${index % 5}` })), "A dashed line is a failover or a switchover.",
  ]);
}

// Each heading of the activity, with its lines.
function activitySections({ sessions, blockers = [], statements, tables, xid_ages, notes }) {
  const line = one => `session ${one.pid} (${[one.user, one.database, one.application].filter(Boolean).join(", ")}), ${one.state} for ${one.state_seconds} s: ${one.query}`;
  const counts = new Map();
  for (const key of sessions.filter(one => one.is_client).map(one => `${one.user} ${one.application}`)) counts.set(key, (counts.get(key) ?? 0) + 1);
  const largest = pairs => pairs.sort((a, b) => b[1] - a[1]).map(pair => pair.join(": "));
  const holder = pid => sessions.filter(one => one.pid === pid).map(line)[0] ?? (pid ? `process ${pid} of the server` : "a prepared transaction");
  return [
    ["Holds the locks", blockers.map(holder)],
    ["Waits for a lock", sessions.filter(one => one.blocked_by.length).map(one => `${one.blocked_by.join(", ")} blocks ${line(one)}`)],
    ["Oldest transactions", sessions.filter(one => one.transaction_seconds != null).map(one => `${one.transaction_seconds} s old: ${line(one)}`)],
    ["Idle in transaction", sessions.filter(one => one.state.startsWith("idle in")).map(line)],
    ["Connections by user and application", largest([...counts])],
    ["Slowest statements", statements.map(one => `${one.mean_ms.toFixed(1)} ms (calls: ${one.calls}): ${one.query}`)],
    ["Dead rows", tables.map(one => `${one.table}: ${one.dead} dead, ${one.live} live`)],
    ["Transaction ID age", largest(Object.entries(xid_ages))],
    ["Notes", notes],
  ].filter(([, lines]) => lines.length).map(([title, lines]) => [title, lines.slice(0, 5)]);
}

function showActivity() {
  const leader = members().find(leads);
  const source = leader?.name ?? overview.name;
  const note = !login ? "Log in below to see locks, transactions and slow statements." :
    activity.read ? `On ${source}.` : `PostgreSQL on ${source} does not answer.`;
  fill("activity", [note, login && activity.read ? activitySections(activity.read) : []], ([text, sections]) => [
    element("p", text, { class: "note" }),
    ...sections.flatMap(([title, lines]) => [element("h3", title), parent("ul", lines.map(one => element("li", one)))]),
  ]);
}

// Fills the table of a section. Without rows, a sentence is shown instead.
function table(name, list, otherwise) {
  byId(`${name}-rows`).closest(".scroll").hidden = !list.length;
  fill(`${name}-none`, list.length ? [] : [otherwise], texts => texts);
  fill(`${name}-rows`, list, rows => rows.map(cells => {
    const row = element("tr");
    row.append(...Object.entries(cells).map(cell));
    return row;
  }));
}

const historyRows = () => overview.history.map(([timeline, , reason, at, leader]) => ({
  Time: at ? new Date(at).toLocaleString() : "unknown", "New leader": leader ?? "unknown", Timeline: String(timeline + 1),
  // Postgres writes these words at each promotion.
  Reason: reason.replace(/(; )?no recovery target specified$/, "") || "not known",
})).reverse();

function slotRows(leader) {
  return Object.entries(leader?.slots ?? {}).map(([name, kept]) => {
    const ready = overview.reports.filter(report => report !== leader && report.logical_slots.includes(name));
    const logical = `logical; a copy is ready on ${ready.map(report => report.name).join(", ") || "no standby"}`;
    const unread = leader.inactive_slots?.includes(name) ? "; it has no reader" : "";
    return { Slot: name, Kind: leader.logical_slots.includes(name) ? logical : "physical", "WAL kept": size(kept) + unread };
  });
}

function showBackups(leader) {
  const known = leader?.backups;
  const mark = one => leader.damaged_backups?.includes(one.label) ? ", DAMAGED" : one.has_errors ? ", with damaged pages" : "";
  const rows = (known?.backups ?? []).map(one => ({ Finished: time(one.stop), Kind: one.kind + mark(one), Size: size(one.size) }));
  const none = !known ? "matriarch makes no backups of this cluster." :
    known.read_at == null ? `The repository cannot be read: ${known.why_unread ?? known.error}` : "There is no backup yet.";
  table("backup", rows.reverse(), leader ? none : "Only a leader that answers knows the backups.");
  const { verified, drill } = known ?? {};
  fill("backup-notes", [
    known?.archived_at && `WAL is archived up to ${time(known.archived_at)}.`,
    verified && `Verified at ${time(verified.at)}: ${verified.problems.join("; ") || "no damage"}.`,
    drill && `Restore drill at ${time(drill.ended)}: ${drill.problems.join("; ") || "passed"}.`,
    known?.running && `Running since ${time(known.running.since)}: ${known.running.what}.`,
  ].filter(Boolean), items);
}

function show() {
  document.title = `${overview.scope}: PostgreSQL cluster`;
  fill("title", [overview.scope], texts => texts);
  fill("here", [`This page comes from ${overview.name}.`], texts => texts);
  const list = attention();
  fill("summary", overview.verdict.outage ?? overview.verdict.summary, withHelp);
  const behind = members().filter(member => !leads(member) && lagOf(member) >= NOTABLE_LAG);
  fill("lags", behind.map(member => `${member.name} is ${size(lagOf(member))} behind. `), texts => texts);
  byId("lags").hidden = !behind.length;
  byId("summary").className = CLASSES[overview.verdict.health] ?? "bad";
  byId("details").hidden = false;
  byId("waiting").hidden = !list.length;
  fill("waiting-list", list, items);
  fill("member-rows", [...members(), ...lostMembers()].map(memberCells), rows => rows.map(memberRow));
  showPictures();
  byId("sites").hidden = !overview.sites.losses.length;
  table("site", overview.sites.losses.map(one => ({ Site: one.site, Hosts: one.hosts.join(", "), "What happens": one.outcome, Loses: one.loss })), "");
  showActivity();
  fill("because", overview.reports.map(report => `${report.name}: ${report.plain ?? report.because}`).sort(), items);
  const leader = reportOf(members().find(leads)?.name);
  table("history", historyRows(), "The leader has never changed.");
  table("slot", slotRows(leader), leader ? "None. They are read once a minute." : "Only a leader that answers knows the slots.");
  showBackups(leader);
  const mayApprove = one => login?.role === "approve" || (one.takes === "confirm" && login?.role === "operate");
  showActions([...actions(), ...approvals.list.filter(mayApprove).map(approval)]);
}

async function update() {
  overview = await readOverview();
  if (login && Date.now() >= activity.due) {
    const answer = await request(members().some(leads) ? "activity?of=leader" : "activity", { authorize: true }).catch(() => null);
    activity = { read: answer?.ok ? await answer.json() : null, due: Date.now() + PAUSE_OF_ACTIVITY };
  }
  const warnings = overview.reports[0].warnings.join();
  if (login && (Date.now() >= approvals.due || warnings !== approvals.warnings)) {
    approvals = { list: await openApprovals(), due: Date.now() + PAUSE_OF_APPROVALS, warnings };
  }
  show();
}

async function openApprovals() {
  const answer = await request("approvals", { authorize: true });
  if (answer.status === 401) logOut(ENDED);
  const requests = answer.ok ? (await answer.json()).requests : [];
  return requests.filter(one => one.state === "waits");
}

// The actions that a user with the role operate may start, each with a text that says what will happen.
function actions() {
  const { name: here, cluster } = overview;
  if (!login || login.role === "read" || !cluster) return [];
  const leader = cluster.members.find(leads);
  const list = [];
  if (leader) {
    for (const member of cluster.members.filter(member => !leads(member) && follows(member))) {
      list.push({
        name: `Switch over to ${member.name}`, method: "POST", path: "switchover",
        body: { leader: leader.name, candidate: member.name }, check: () => checkSwitchover(member.name),
        text: `${member.name} becomes the primary. ${leader.name} becomes a standby. Clients cannot write for about a second, and their open transactions on ${leader.name} end with an error.`,
      });
    }
  }
  const own = cluster.members.find(member => member.name === here);
  if (own) {
    list.push({
      name: `Restart PostgreSQL on ${here}`, method: "POST", path: "restart",
      // The member refuses if its role has changed while the dialog was open.
      body: { role: { leader: "primary", standby_leader: "standby_leader" }[own.role] ?? "replica" },
      text: `PostgreSQL on ${here} (${ROLES[own.role] ?? own.role}) stops and starts again. All its connections end.`,
    });
  }
  list.push(cluster.pause
    ? { name: "Resume", method: "PATCH", path: "config", body: { pause: null },
        text: "matriarch controls the servers again. If the primary fails, a standby takes over." }
    : { name: "Pause", method: "PATCH", path: "config", body: { pause: true },
        text: "matriarch leaves all servers as they are. If the primary fails, NO standby takes over until you resume." });
  return list;
}

// What matriarchctl says before a switchover.
async function checkSwitchover(candidate) {
  const answer = await request("operation/check?of=leader", { authorize: true, signal: AbortSignal.timeout(60000) });
  if (!answer.ok) throw new Error((await answer.text()).trim());
  const { losses, candidates } = await answer.json();
  const objection = candidates[candidate] ? [`${candidate} cannot take over now: ${candidates[candidate].cause}`] : [];
  return [...objection, ...losses, ...overview.warnings];
}

// To approve, the request is sent back as it was shown. So a changed request cannot be approved by mistake.
function approval({ ticket, act, place, object, takes, by }) {
  const needsWords = takes === "confirm";
  return {
    name: `Approve: ${act} ${object}`, method: "POST", path: "approvals/agree", body: { ticket, act, place, object }, needsWords,
    text: `${by} asked for this. ${APPROVED[act] ?? "It is done at once."}${needsWords ? " Type the three words from the log of this member." : ""}`,
  };
}

// Adds and removes only the buttons that have changed. A replaced button would lose the focus, or a click in progress.
function showActions(list) {
  const box = byId("actions");
  const keyOf = action => `${action.name} ${action.body.ticket ?? ""}`;
  for (const old of [...box.children]) {
    if (list.some(action => keyOf(action) === old.dataset.key)) continue;
    if (old === document.activeElement) byId("login-name").focus();
    old.remove();
  }
  list.forEach((action, index) => {
    const key = keyOf(action);
    const button = [...box.children].find(one => one.dataset.key === key) ??
      element("button", action.name, { type: "button", "data-key": key });
    button.onclick = () => ask(action);
    if (box.children[index] !== button) box.insertBefore(button, box.children[index] ?? null);
  });
}

async function ask(action) {
  const dialog = byId("confirm");
  if (action.check) byId("answer").textContent = `${action.name}: checking…`;
  const warnings = await action.check?.().catch(error => [`It is not known what would be lost: ${error.message}`]) ?? [];
  if (action.check) byId("answer").textContent = "";
  byId("confirm-warnings").replaceChildren(...items(warnings));
  byId("confirm-title").textContent = `${action.name}?`;
  byId("confirm-text").textContent = action.text;
  byId("confirm-yes").textContent = action.name;
  const words = byId("confirm-words");
  words.parentElement.hidden = !action.needsWords;
  words.value = "";
  dialog.returnValue = "no";
  dialog.onclose = () => {
    if (dialog.returnValue !== "yes") return;
    run(action.needsWords ? { ...action, body: { ...action.body, words: words.value } } : action);
  };
  dialog.showModal();
}

async function run(action) {
  byId("answer").textContent = `${action.name}: running…`;
  try {
    const answer = await request(action.path, {
      method: action.method, authorize: true, body: JSON.stringify(action.body),
      headers: { "Content-Type": "application/json" }, signal: AbortSignal.timeout(120000),
    });
    const isJson = answer.headers.get("Content-Type")?.includes("json");
    const text = isJson ? (await answer.json()).outcome ?? "" : (await answer.text()).replace(/<[^>]*>/g, " ").trim();
    if (answer.status === 401) logOut(ENDED);
    else byId("answer").textContent = `${action.name}: ${answer.ok ? "done" : "refused"}. ${text}`;
  } catch (error) {
    byId("answer").textContent = `${action.name}: no answer (${error.message}). Check the members before you try again.`;
  }
  approvals.due = 0;
  await refresh();
  // The button may be gone.
  if (login && document.activeElement === document.body) byId("login-name").focus();
}

function logOut(text) {
  login = null;
  approvals = { list: [], due: 0, warnings: "" };
  showActions([]);
  showActivity();
  byId("login").hidden = false;
  byId("operate").hidden = true;
  byId("answer").textContent = text;
}

byId("logout").addEventListener("click", () => {
  logOut("You are logged out.");
  byId("user").focus();
});
byId("login").addEventListener("submit", async event => {
  event.preventDefault();
  if (!window.isSecureContext) return logOut("The password would cross the network in clear text: open this page over HTTPS.");
  const bytes = new TextEncoder().encode(`${byId("user").value}:${byId("password").value}`);
  // It becomes the login only after the check. Otherwise an update of the page would use a wrong password too.
  const header = `Basic ${btoa(String.fromCharCode(...bytes))}`;
  byId("password").value = "";
  try {
    const answer = await request("login", { authorize: true, headers: { Authorization: header } });
    if (!answer.ok) return logOut(`The login was refused: ${answer.status === 401 ? "wrong user or password" : (await answer.text()).trim()}.`);
    const user = await answer.json();
    login = { header, role: user.role };
    byId("login-name").textContent = `You are ${user.name ?? byId("user").value}, with the role ${user.role}.`;
    byId("login").hidden = true;
    byId("operate").hidden = false;
    byId("answer").textContent = "";
    byId("login-name").focus();
    await refresh();
  } catch (error) {
    logOut(`The login could not be checked: ${error.message}.`);
  }
});

function tellProblem(error) {
  silentSince ??= new Date();
  const others = members().filter(member => member.name !== overview.name).map(pageOf).filter(Boolean);
  const text = error instanceof Told ? error.message :
    `This member has not answered since ${silentSince.toLocaleTimeString()} (${error.message}). ` +
    (others.length ? "Open the page of another member:" : "Run matriarchctl list on a database server.");
  fill("problem", { text, pages: error instanceof Told ? [] : others },
    ({ text, pages }) => [text, ...pages.flatMap(href => [" ", element("a", href, { href })])]);
  byId("problem").hidden = false;
  fill("summary", [overview ? "What you see below is old." : "The cluster could not be read."], texts => texts);
  byId("summary").className = "";
}

async function refresh() {
  if (document.hidden) return;
  try {
    await update();
    silentSince = null;
    byId("problem").hidden = true;
  } catch (error) {
    tellProblem(error);
  }
}

async function loop() {
  await refresh();
  setTimeout(loop, PAUSE);
}

// In an older browser the first sentence of the page stays. It says what to do.
if (window.AbortSignal?.timeout && window.HTMLDialogElement) {
  fill("summary", ["Reading the cluster…"], texts => texts);
  document.addEventListener("visibilitychange", refresh);
  loop();
}
