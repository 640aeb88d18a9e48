// The script of the dashboard. It inserts everything from the cluster as text,
// never as HTML.

/** The server sends an update each second. */
const SILENT_MS = 5_000;
const RETRY_MS = 500;
/** Update interval while the page is hidden. */
const HIDDEN_MS = 10_000;
const DAY_MS = 86_400_000;
const REFUSED_TOKEN = "The token is wrong: the server refuses it";
const NO_RESPONSE = "The member does not respond";

const HEALTH = { "Running": "good", "Lost data": "bad", "Down": "bad" };
const COLOURS = { good: "#18864a", warning: "#f5b400", bad: "#d02030" };
const ROLES = {
  voter: "Follower",
  learner: "Learner",
  staging: "Joining",
  witness: "Witness",
};
const TRANSFERS = {
  taking: "Storing a snapshot",
  sending: "Sending a snapshot to member ",
  receiving: "Receiving a snapshot from member ",
  restoring: "Loading a snapshot",
};

/** For each action: label, explanation, condition, path and body. */
const ACTIONS = [
  [
    "Make leader",
    "The other members follow it. Writes wait for a moment.",
    ({ isLeader, kind, state }) =>
      kind === "voter" && !isLeader && state === "Running",
    () => "/leader",
    (id) => ({ to: id }),
  ],
  [
    "Take snapshot",
    "The member stores all data in a file, and shortens its log.",
    ({ state }) => state !== "Down",
    (id) => `/snapshot?member=${id}`,
    () => undefined,
  ],
  [
    "Promote to voter",
    "Writes need more than half of the voters, which then include this member.",
    ({ kind }) => kind === "learner",
    () => "/members",
    (id) => ({ promote: [id], expect: cluster.version }),
  ],
  [
    "Demote to learner",
    "The member keeps a copy of the data, but writes do not need it any more.",
    ({ kind }) => kind === "voter",
    () => "/members",
    (id) => ({ demote: [id], expect: cluster.version }),
  ],
  [
    "Remove",
    "The member leaves the cluster permanently. Its id cannot be used again.",
    () => true,
    () => "/members",
    (id) => ({ remove: [id], expect: cluster.version }),
  ],
];

/** The app's mount path, without a trailing slash. */
const BASE = location.pathname.replace(/\/$/, "");

const $ = (selector, parent = document) => parent.querySelector(selector);
const dialog = $("dialog");
const form = $("dialog form");
const tokenField = $("#token");
const newMember = $("#new-member");
/** The token of the user. It is stored nowhere else. */
let token = "";
/** The last state of the cluster. */
let cluster;

/** Skips unchanged text, because screen readers announce every update. */
function write(element, text) {
  if (element.textContent !== `${text}`) element.textContent = text;
}

function create(name, text, properties) {
  const element = document.createElement(name);
  element.textContent = text;
  return Object.assign(element, properties);
}

function cloneTemplate(template) {
  return $(template).content.firstElementChild.cloneNode(true);
}

/** Renders each row as a list item, with one span per cell. */
function writeRows(list, rows) {
  while (list.children.length > rows.length) list.lastChild.remove();
  for (const [i, row] of rows.entries()) {
    const item = list.children[i] ?? list.appendChild(create("li", ""));
    for (const [j, text] of row.entries()) {
      write(item.children[j] ?? item.appendChild(create("span", "")), text);
    }
    item.classList.toggle("problem", /^Warning/.test(row.at(-1)));
  }
}

function mark(element, health) {
  element.dataset.health = health;
  $(".sign use", element).setAttribute("href", `#${health}`);
}

const { format } = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });
const count = (value) => value < 100 ? short.format(value) : format(value);
const orDash = (value, toText) => value === null ? "–" : toText(value);

function formatTime(at) {
  const date = new Date(at);
  const time = date.toLocaleTimeString("en-GB");
  if (Date.now() - at < DAY_MS / 2) return time;
  const day = { day: "numeric", month: "short" };
  return `${date.toLocaleDateString("en-GB", day)} ${time}`;
}

function duration(ms) {
  if (ms < 1_000) return `${count(ms)} ms`;
  return ms < 120_000
    ? `${format(ms / 1_000)} s`
    : `${format(ms / 60_000)} min`;
}

function size(bytes) {
  const step = bytes < 1_024 ? 0 : Math.floor(Math.log2(bytes) / 10);
  return `${count(bytes / 1_024 ** step)} ${["B", "KiB", "MiB", "GiB"][step]}`;
}

/** Returns the URL of another member's dashboard, or "" if it has none. */
function pageUrl({ clientAddress, id, state }) {
  if (!cluster.hasLinks || clientAddress === null) return "";
  if (id === cluster.id || state === "Down") return "";
  // The other dashboard would ask for the token over plain HTTP.
  if (location.protocol === "https:" && !clientAddress.startsWith("https:")) {
    return "";
  }
  const isUrl = /^https?:\/\//.test(clientAddress);
  return `${isUrl ? "" : "http://"}${clientAddress}${BASE}/`;
}

/** Returns links to the dashboards of these members. */
function linksTo(members) {
  return members.filter((member) => pageUrl(member) !== "")
    .map((member) =>
      create("a", `Open member ${member.id}`, { href: pageUrl(member) })
    );
}

/** Shows the health summary, followed by links or a button. */
function showHealth(health, title, { advice, links = [], reasons = [] }) {
  const verdict = $("#verdict");
  if (document.title !== title) {
    document.title = title;
    $("link").href = `data:image/svg+xml,${
      encodeURIComponent(
        `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 2 2"><circle cx="1" cy="1" r="1" fill="${
          COLOURS[health]
        }"/></svg>`,
      )
    }`;
    // Replace the links only when the title changes. Otherwise, a focused link
    // would lose the keyboard focus at each update.
    $("#links").replaceChildren(...links);
  }
  mark(verdict, health);
  // A line break must not separate a member from its id.
  write($("h1"), title.replace(/(?<=members?) (?=\d)/gi, "\u00a0"));
  writeRows($("#advice"), advice.map((text) => [text]));
  writeRows($("#reasons ul"), reasons.map((text) => [text]));
  $("#reasons").hidden = reasons.length === 0;
}

const cards = new Map();

function showMembers() {
  for (const [id, card] of cards) {
    if (cluster.members.some((member) => member.id === id)) continue;
    card.remove();
    cards.delete(id);
  }
  for (const member of cluster.members) {
    const { id } = member;
    if (!cards.has(id)) {
      cards.set(id, cloneTemplate("#member"));
      $("#members").append(cards.get(id));
    }
    showMember(cards.get(id), member);
  }
}

function showMember(card, member) {
  const { behind, id, position, silentMs, snapshotBytes, state } = member;
  const link = $("h3 a", card);
  write(link, `Member ${id}`);
  const url = pageUrl(member);
  if (url === "") link.removeAttribute("href");
  else link.href = url;
  mark(card, HEALTH[state] ?? "warning");
  const role = member.isLeader ? "Leader" : ROLES[member.kind];
  const isSilent = state === "Down" || state === "Unreachable";
  write($(".role", card), isSilent || member.isStale ? "" : role);
  const silence = silentMs === null ? "" : ` for ${duration(silentMs)}`;
  write($(".state span", card), state + silence);
  const ofQuota = (bytes) => `${size(bytes)} of ${size(member.maxStateBytes)}`;
  const isShared = cluster.members.some((one) => one.isQuotaShared);
  const stateLabel = isShared ? "All groups" : "State";
  const versions = new Set(cluster.members.flatMap((one) => one.version ?? []));
  // Always show every row, so that unknown values do not shift the layout.
  writeRows($(".facts", card), [
    ["Log position", orDash(position, format)],
    ["Writes to catch up", orDash(behind, format)],
    ["Term", orDash(member.term, format)],
    ...cluster.members.some((one) => one.stateBytes !== null)
      ? [[stateLabel, orDash(member.stateBytes, ofQuota)]]
      : [],
    ["Snapshot", orDash(snapshotBytes, size)],
    ["Address", member.address],
    ...versions.size > 1
      ? [["Code version", orDash(member.version, format)]]
      : [],
  ]);
  const transfers = $(".transfers", card);
  writeRows(
    transfers,
    member.transfers.map(({ bytes, kind, id, total }) => [
      `${TRANSFERS[kind]}${id ?? ""}: ${size(bytes)}${
        total === null ? "" : ` of ${size(total)}`
      }`,
    ]),
  );
  for (const [i, { bytes, total }] of member.transfers.entries()) {
    const item = transfers.children[i];
    const bar = $("progress", item) ?? item.appendChild(create("progress", ""));
    bar.ariaLabel = item.firstChild.textContent;
    bar.hidden = total === null;
    bar.value = bytes / (total || 1);
  }
  showActions(card, member);
}

function showActions(card, member) {
  const { id } = member;
  write($("summary", card), `Change member ${id}`);
  const buttons = $(".buttons", card);
  for (const [i, [label, text, isFor, toPath, toBody]] of ACTIONS.entries()) {
    const title = `${label}: member ${id}`;
    const button = buttons.children[i] ??
      buttons.appendChild(create("button", label, {
        type: "button",
        ariaLabel: title,
        onclick: () => ask(title, text, () => post(toPath(id), toBody(id))),
      }));
    button.hidden = !isFor(member);
  }
}

/**
 * For each chart: title, kind of requests, value and unit. A request can contain
 * many writes or reads.
 */
const charts = [
  ["Write requests", "writes", "rate", (value) => `${count(value)} /s`],
  ["Time per write", "writes", "ms", duration],
  ["Read requests", "reads", "rate", (value) => `${count(value)} /s`],
  ["Time per read", "reads", "ms", duration],
].map(([title, ...chart]) => {
  const figure = cloneTemplate("#chart");
  write($("figcaption", figure), title);
  $("#charts").append(figure);
  return [figure, ...chart];
});

/** Draws values into the path of a chart, scaled to the largest one. */
function plot(element, values) {
  const most = Math.max(...values);
  let path = "";
  for (const [i, value] of values.entries()) {
    // Leave a gap where there are no values.
    if (value === null) continue;
    const isNext = i > 0 && values[i - 1] !== null;
    const y = (29 - value / (most || 1) * 28).toFixed(1);
    path += `${isNext ? "L" : "M"}${i} ${y}${isNext ? "" : "h0"}`;
  }
  element.setAttribute("d", path);
}

function showCharts() {
  for (const [figure, kind, name, show] of charts) {
    const { failed, [name]: values } = cluster[kind];
    const most = Math.max(...values);
    plot($("path", figure), values);
    const last = values.at(-1);
    write($(".now", figure), last === null ? "–" : show(last));
    const isFailing = name === "rate" && failed > 0;
    write(
      $(".most", figure),
      isFailing
        ? `${show(failed)} failed`
        : most > 0
        ? `Peak: ${show(most)}`
        : "No requests",
    );
    figure.classList.toggle("problem", isFailing);
  }
}

function showEvents(events) {
  const list = $("#events");
  const rows = events.map(({ at, text }) => [formatTime(at), text]);
  // Insert new rows at the top, so that the others keep their places.
  const top = list.firstChild?.textContent;
  const added = rows.findIndex((row) => row.join("") === top);
  for (let i = 0; i < added; i += 1) list.prepend(create("li", ""));
  writeRows(list, rows);
}

function show(state) {
  cluster = state;
  const { members, id: self, verdict } = state;
  showView();
  const viewer = self === null ? "" : `, seen by member ${self}`;
  write($("#name"), state.title + viewer);
  write($("#live"), `Live: ${formatTime(state.at)}`);
  const links = linksTo(
    members.filter(({ id }) => verdict.pages.includes(id)),
  );
  showHealth(verdict.health, verdict.title, { ...verdict, links });
  showMembers();
  showCharts();
  callTable.refresh();
  groupTable.refresh();
}

/** Withdraws what the page has said about the present, which it no longer knows. */
function endLive() {
  if (cluster === undefined) return;
  write($("#live"), `Not live since ${formatTime(cluster.at)}`);
  for (const member of cluster.members) {
    const state = member.stopped === null ? "Unknown" : "Down";
    const unknown = { behind: null, silentMs: null, transfers: [] };
    Object.assign(member, { state, isStale: true, ...unknown });
  }
  showMembers();
  for (const [figure] of charts) write($(".now", figure), "–");
  for (const id of ["#calls-error", "#groups-error"]) {
    write($(id), "The table is out of date.");
  }
}

/** Reports the lost connection, and links to other members. */
function showLost(reason) {
  endLive();
  if (cluster === undefined || cluster.id === null) {
    const title = "This page cannot show the cluster yet.";
    return showHealth("bad", title, { advice: [reason] });
  }
  const { members, id: self } = cluster;
  const lost = `This page cannot reach member ${self}: ${reason}.`;
  const restart =
    `restart member ${self} with the same command as before. This page then continues.`;
  // A new member knows no members before it has joined.
  if (members.length === 0) {
    const advice = [`If member ${self} does not run, ${restart}`];
    return showHealth("warning", lost, { advice });
  }
  const own = members.find(({ id }) => id === self);
  const stopped = own?.stopped ?? null;
  const links = linksTo(members);
  const advice = ["This page cannot tell whether writes work."];
  if (links.length > 0) {
    advice.push(
      "Open the page of another member. If none opens, all may be down.",
    );
  }
  if (own !== undefined) {
    const condition = stopped !== null
      ? "Solve this problem. Then"
      : links.length > 0
      ? `Unless another page shows member ${self} running,`
      : `If member ${self} does not run,`;
    advice.push(`${condition} ${restart}`);
  }
  showHealth(
    "bad",
    own === undefined
      ? `Member ${self} has left the cluster. It served this page.`
      : stopped === null
      ? lost
      : `Member ${self} stopped: ${stopped}.`,
    { links, advice },
  );
}

// Requests.

/** Throws if the server refuses, with the `status` and the fields of its error. */
async function request(path, options) {
  const headers = {
    // Behind a proxy, the content type proves that no other site sent the request.
    "content-type": "application/json",
    ...token !== "" && { authorization: `Bearer ${token}` },
    ...options?.headers,
  };
  const response = await fetch(BASE + path, { ...options, headers });
  if (response.ok) return response;
  const { status } = response;
  const { error } = await response.json().catch(() => ({}));
  let message = error?.message ?? `The server responded with ${status}`;
  if (error?.data !== undefined) message += `; data: ${stringify(error.data)}`;
  if (status === 401 && token !== "") message = REFUSED_TOKEN;
  throw Object.assign(new Error(), error, { message, status });
}

// deno-lint-ignore no-unused-vars -- The appended files call it.
const get = async (path, signal) => (await request(path, { signal })).json();

async function post(path, content, headers) {
  const body = typeof content === "object" ? JSON.stringify(content) : content;
  return await (await request(path, { method: "POST", headers, body })).json();
}

const needsToken = ({ status }) => status === 401 || status === 403;

/** Replaces the browser's own messages, such as "Failed to fetch". */
function describeError({ message, name }) {
  if (name === "TypeError") return "The connection has failed";
  return name === "TimeoutError" ? NO_RESPONSE : message;
}

/** Returns the typed token. `fetch` would fail on one that no header can carry. */
function readToken() {
  const text = $("input", tokenField).value.trim();
  const [foreign] = /[^\x21-\x7e]/u.exec(text) ?? [];
  if (foreign === undefined) return text;
  const code = foreign.codePointAt(0).toString(16).toUpperCase();
  throw new Error(
    `The token is wrong: it contains "${escapeText(foreign)}" (U+${
      code.padStart(4, "0")
    }), which no token has`,
  );
}

/** Shows a failure above the page, until the user dismisses it. */
function showFailure(text) {
  const notice = $("#failures").appendChild(cloneTemplate("#failure"));
  write($("span", notice), text);
  $("button", notice).onclick = () => notice.remove();
}

/**
 * Opens the dialog, with some fields. `run` is called when the user confirms,
 * and continues if the dialog is closed.
 */
function ask(title, text, run, fields) {
  write($("#dialog-title"), title);
  write($("#dialog-text"), text);
  write($("#outcome"), "");
  tokenField.hidden = fields !== tokenField;
  newMember.hidden = newMember.disabled = fields !== newMember;
  $("#editor").hidden = fields !== $("#editor");
  // Each dialog needs input in one control before another one submits it, so
  // that a held key or a double click cannot confirm what it has just opened.
  const hasRequiredField = fields === tokenField || fields === newMember;
  $("#consent").hidden = $("#consent input").disabled = hasRequiredField;
  $("#confirm").disabled = false;
  form.reset();
  dialog.showModal();
  const isOpen = () => dialog.open && form.onsubmit === submit;
  const submit = form.onsubmit = async (event) => {
    event.preventDefault();
    const last = token;
    const hasToken = !tokenField.hidden;
    $("#confirm").disabled = true;
    write($("#outcome"), "Working… If you close this, the work continues.");
    try {
      if (hasToken) token = readToken();
      await run();
      if (isOpen()) dialog.close();
    } catch (error) {
      const isTokenInDoubt = error.status ? needsToken(error) : hasToken;
      // The new token may be wrong. Restore the token with which the page shows
      // the cluster.
      if (hasToken && isTokenInDoubt) token = last;
      let message = describeError(error);
      if (error instanceof TypeError && fields !== tokenField) {
        message += ". The action may have taken effect.";
      }
      if (!isOpen()) return showFailure(`${title}: ${message}`);
      tokenField.hidden = !isTokenInDoubt;
      write($("#outcome"), message);
      $("#confirm").disabled = false;
      // The button lost the focus when it was disabled.
      if (!tokenField.hidden) $("input", tokenField).focus();
      else if (!form.contains(document.activeElement)) $("#confirm").focus();
    }
  };
}

$("#cancel").onclick = () => dialog.close();

// The cluster chooses ids only for voters.
form.oninput = form.onreset = ({ type }) => {
  const isVoter = type === "reset" || $("[name=role]").value === "staging";
  $("[name=id]").required = !isVoter;
  $("[name=id]").placeholder = isVoter ? "automatic" : "";
};

$("#add").onclick = () => {
  const text =
    "A new server usually joins by itself. Use this form for one that was removed before, or that was started with an id.";
  ask("Add a member", text, () => {
    const { id, ...member } = Object.fromEntries(new FormData(form));
    if (id === "") return post("/members", { admit: member.address });
    const add = [{ id: Number(id), ...member }];
    return post("/members", { add, expect: cluster.version });
  }, newMember);
};

/** Called when the user has entered a token to see the cluster. */
let entered;

function askForToken() {
  const text = token === ""
    ? "The page forgets the token when you close or reload it."
    : `${REFUSED_TOKEN}.`;
  ask("Enter the token", text, () => entered(), tokenField);
}

function login() {
  const title = "This cluster needs a token.";
  const advice = ["Enter a token to see its state."];
  const button = create("button", "Enter the token", { onclick: askForToken });
  endLive();
  showHealth("warning", title, { advice, links: [button] });
  askForToken();
  return new Promise((resolve) => entered = resolve);
}

/** Renders the server's event stream. */
async function follow(signal, heard) {
  const response = await request("/dashboard/stream", { signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) throw new Error("The member has closed the connection");
    heard();
    const events = (rest + value).split("\n\n");
    rest = events.pop();
    for (const event of events) {
      const [, type, data] = /^event: (\w+)\ndata: (.*)$/s.exec(event);
      (type === "state" ? show : showEvents)(JSON.parse(data));
    }
    // Browsers limit connections per server, so a hidden page connects only
    // briefly to update its title and icon.
    if (document.hidden && events.length > 0) return await reader.cancel();
  }
}

async function keepFollowing() {
  for (let hasFailed = false;;) {
    const ending = new AbortController();
    const end = () => ending.abort(new Error(NO_RESPONSE));
    let timer = setTimeout(end, SILENT_MS);
    try {
      await follow(ending.signal, () => {
        clearTimeout(timer);
        timer = setTimeout(end, SILENT_MS);
        hasFailed = false;
      });
    } catch (error) {
      // Retry once before raising an alarm: the computer may have been asleep.
      const isLost = hasFailed || ending.signal.aborted;
      hasFailed = error.status !== 401;
      if (!hasFailed) await login();
      else if (isLost) showLost(describeError(error));
    }
    clearTimeout(timer);
    await new Promise((resolve) => {
      document.onvisibilitychange = resolve;
      setTimeout(resolve, document.hidden ? HIDDEN_MS : RETRY_MS);
    });
  }
}

keepFollowing();
