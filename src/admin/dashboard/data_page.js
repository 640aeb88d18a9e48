// The Data page. This file is appended to page.js, and shares its scope.

const PAGE_ROWS = 20;
const MAX_CELL_LENGTH = 300;
const MAX_PROPERTY_LENGTH = 120;
const MAX_PROPERTY_COLUMNS = 20;
const MAX_HEADING_LENGTH = 40;
/** Marks a value that JSON cannot represent, as in src/codec/json.ts. */
const TAG = /^\$(?:date|bigint|bytes|map|set|number|undefined)$/;
const TITLES = new Map([
  ["$fields", "Fields"],
  ["$timers", "Timers"],
  ["$keys", "Idempotency keys"],
]);

/** For each repair: label and explanation. */
const REPAIRS = {
  set: [
    "Edit",
    "This is the row as stored, before any pending migration. No handler runs, so related rows stay as they are.",
  ],
  delete: [
    "Delete",
    "This cannot be undone. No handler runs, so related rows stay as they are.",
  ],
  retry: ["Retry", "The command or task runs now."],
  cancel: [
    "Cancel",
    "The command or task will not run. A running task is aborted and not reported, but its outside call may still take effect.",
  ],
};

const groupField = $("#data-group select");
const indexField = $("#filter select");
const prefixField = $("#filter input");
const callField = $("#call select");
/** What is shown. `previous` is the place of the preceding page. */
let place = {};
let loading;
/** Identifies the call whose result the Run form waits for. */
let latestRun = 0;

const dataPath = (group) => `/groups/${encodeURIComponent(group)}/data`;

function showView() {
  if (cluster === undefined) return;
  const hasData = cluster.dataGroup !== undefined;
  const isData = hasData && location.hash === "#data";
  const isOpening = isData && $("#data").hidden;
  $("nav").hidden = !hasData;
  for (const link of $("nav").children) {
    link.ariaCurrent = (link.hash === "#data") === isData;
  }
  $("#cluster").hidden = isData || cluster.id === null;
  $("#data").hidden = !isData;
  if (isOpening) browse({ group: cluster.dataGroup, ...place });
}

/** Escapes what could hide or reorder text. JSON keeps its meaning. */
function escapeText(text) {
  return text.replace(
    /(?!\n)[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu,
    (character) =>
      `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );
}

function stringify(json, indent) {
  return escapeText(JSON.stringify(json, null, indent) ?? "");
}

/**
 * Returns a request body whose last field is the JSON text as typed, so that the
 * member sees a number that would change, or a repeated field.
 */
function withTyped(fields, name, text) {
  JSON.parse(text); // Only a single value may be inserted.
  return `${JSON.stringify(fields).slice(0, -1)},"${name}":${text}}`;
}

/** Shows a page of rows, and abandons any that is still loading. */
async function browse(wanted) {
  loading?.abort();
  const { signal } = loading = new AbortController();
  place = wanted;
  const { after = "", group, index, prefix = "", previous } = wanted;
  prefixField.value = prefix;
  try {
    showGroupChoice();
    const overview = await get(dataPath(group), signal);
    const table = wanted.table ??= overview.tables[0]?.name;
    showOverview(overview);
    if (table === undefined) throw new Error("There are no tables yet");
    const query = new URLSearchParams({
      table,
      ...index && { index },
      prefix,
      after,
      limit: PAGE_ROWS,
    });
    const getRows = (query) => get(`${dataPath(group)}/rows?${query}`, signal);
    const page = await getRows(query);
    // The rows of this page may have been deleted.
    if (page.rows.length === 0 && previous) return await browse(previous);
    const isMiss = page.rows.length === 0 && prefix !== "";
    const all = isMiss &&
      await getRows(new URLSearchParams({ table, limit: 1 }));
    showRows(page, wanted);
    if (isMiss) write($("#range"), explainMiss(wanted, all.rows[0]));
    write($("#data-error"), "");
  } catch (error) {
    if (signal.aborted) return;
    if (needsToken(error)) askForAdminToken();
    if (wanted.table === undefined) showOverview({});
    showRows({ actions: [], columns: [], rows: [] }, wanted);
    write($("#range"), "");
    write($("#data-error"), describeError(error));
  }
}

/** Says what a search without results has compared, given the table's first row. */
function explainMiss({ index, prefix }, first) {
  if (first === undefined) return "No rows: the table is empty.";
  const typed = `"${escapeText(prefix)}"`;
  if (index) {
    return `No rows match ${typed}. The index ${index} finds only whole values, in the order ${prefixField.placeholder}.`;
  }
  const key = clip(stringify(first.key), MAX_HEADING_LENGTH);
  const rule = typeof first.key === "string"
    ? `the start of a key such as ${key}, and is case-sensitive`
    : Array.isArray(first.key)
    ? `whole parts at the start of a key such as ${key}`
    : `only a whole key, because the keys are numbers such as ${key}`;
  return `No rows match ${typed}. The search finds ${rule}. It does not look at values.`;
}

function askForAdminToken() {
  // An open dialog asks for the token itself, and may hold an unsaved edit.
  if (dialog.open) return;
  const text = "Only the admin token gives access to the data.";
  ask("Enter the admin token", text, async () => {
    await get(dataPath(cluster.dataGroup));
    browse(place);
  }, tokenField);
}

function showGroupChoice() {
  if ($("#data").hidden) return;
  $("#data-group").hidden = groups.length <= 1;
  const { options } = groupField;
  // Replacing the options would disturb a user who is choosing one.
  const isSame = options.length === groups.length &&
    groups.every(({ selector }, i) => options[i].value === selector);
  if (!isSame) {
    groupField.replaceChildren(
      ...groups.map(({ selector }) =>
        new Option(labelGroup(selector), selector)
      ),
    );
  }
  if (groupField.value !== place.group) groupField.value = place.group;
}

function showOverview({ commands = [], queries = [], tables = [] }) {
  $("#tables").replaceChildren(...tables.map((table) => {
    const { bytes, isCapped, name, rowCount } = table;
    const button = create("button", TITLES.get(name) ?? escapeText(name), {
      className: "row",
      disabled: name === "$keys",
      ariaCurrent: name === place.table,
      onclick: () => browse({ group: place.group, table: name }),
    });
    const rows = formatCount(rowCount, isCapped);
    button.append(create("span", bytes ? `${rows} · ${size(bytes)}` : rows));
    return button;
  }));
  const isSql = commands.length + queries.length === 0;
  $("#call").hidden = $("#call-title").hidden = isSql;
  prefixField.hidden = isSql || place.table === "$timers";
  showIndexes(tables.find(({ name }) => name === place.table) ?? {});
  const chosen = callField.value;
  const toOption = (kind) => (name) => {
    const value = JSON.stringify({ kind, name });
    return new Option(`${name} (${kind})`, value, false, value === chosen);
  };
  callField.replaceChildren(
    ...queries.map(toOption("query")),
    ...commands.map(toOption("command")),
  );
}

function showIndexes({ indexes = [] }) {
  indexField.hidden = indexes.length === 0;
  indexField.replaceChildren(
    new Option("By key", ""),
    ...indexes.map(({ name }) => new Option(name, name)),
  );
  indexField.value = place.index ?? "";
  const parts = indexes.find(({ name }) => name === place.index)?.on
    .map((at) => typeof at === "number" ? `key[${at}]` : at);
  prefixField.ariaLabel = parts ? "First values" : "Key prefix";
  prefixField.placeholder = parts ? `[${parts.join(", ")}]` : "Key prefix";
}

function formatCount(count, isCapped) {
  return format(count) + (isCapped ? "+" : "");
}

function showRows(page, shown) {
  const { actions, isCapped, next, remaining, rows } = page;
  const columns = chooseColumns(page);
  const { previous, start = 0, table = "Rows" } = shown;
  write($("#rows-title"), TITLES.get(table) ?? escapeText(table));
  $("#rows").hidden = rows.length === 0;
  const head = create("tr", "");
  head.append(...columns.map(({ heading }) => heading));
  if (actions.length > 0) {
    head.append(create("th", "actions", { className: "actions" }));
  }
  $("#rows thead").replaceChildren(head);
  $("#rows tbody").replaceChildren(...rows.map((row) => {
    const line = create("tr", "");
    line.append(...columns.map(({ render }) => render(row)));
    if (actions.length === 0) return line;
    const canRetry = "error" in row && row.state !== "running";
    line.appendChild(create("td", "", { className: "actions" })).append(
      ...actions.filter((action) => action !== "retry" || canRetry)
        .map((action) => createRepairButton(action, row, shown)),
    );
    return line;
  }));
  const end = start + rows.length;
  const range = `${format(start + 1)}–${format(end)} of ${
    formatCount(end + remaining, isCapped)
  }`;
  write($("#range"), rows.length === 0 ? "No rows" : range);
  $("#previous").disabled = previous === undefined;
  $("#previous").onclick = () => browse(previous);
  $("#next").disabled = next === undefined;
  $("#next").onclick = () =>
    browse({ ...shown, after: next, start: end, previous: shown });
}

function chooseColumns({ actions, columns, rows }) {
  const plain = columns.map((name) => ({
    heading: create("th", escapeText(name)),
    render: (row) => createCell(name, row[name]),
  }));
  // Timers and SQL rows already have columns, and fields share no shape.
  if (!actions.includes("delete")) return plain;
  const counts = new Map();
  for (const name of rows.flatMap(({ value }) => propertiesOf(value))) {
    counts.set(name, (counts.get(name) ?? 0) + 1);
  }
  // Prefer common properties, so that one unusual row cannot take all columns.
  const common = [...counts.keys()].sort((a, b) =>
    counts.get(b) - counts.get(a)
  )
    .slice(0, MAX_PROPERTY_COLUMNS);
  const names = [...counts.keys()].filter((name) => common.includes(name));
  const spread = names.map((name) => ({
    heading: createHeading(name, [...columns, "other", "actions"]),
    render: ({ value }) =>
      createValueCell(
        isRecord(value) && Object.hasOwn(value, name) ? value[name] : undefined,
      ),
  }));
  if (rows.some(({ value }) => omit(value, names) !== undefined)) {
    spread.push({
      heading: create("th", names.length === 0 ? "value" : "other"),
      render: ({ value }) => createValueCell(omit(value, names)),
    });
  }
  return plain.flatMap((column, at) =>
    columns[at] === "value" ? spread : column
  );
}

function isRecord(json) {
  return typeof json === "object" && json !== null && !Array.isArray(json);
}

function propertiesOf(json) {
  return isRecord(json)
    ? Object.keys(json).filter((name) => !TAG.test(name))
    : [];
}

/** Returns the part of a value that the columns `names` do not show, if any. */
function omit(value, names) {
  if (propertiesOf(value).length === 0) return value;
  const rest = Object.entries(value).filter(([name]) => !names.includes(name));
  return rest.length === 0 ? undefined : Object.fromEntries(rest);
}

/** Quotes a property that could be mistaken for another column. */
function createHeading(name, reserved) {
  const isPlain = /^[\w$]+$/.test(name) && !reserved.includes(name);
  const heading = createClipped(
    "th",
    isPlain ? name : stringify(name),
    MAX_HEADING_LENGTH,
  );
  heading.classList.add("property");
  return heading;
}

function createValueCell(value) {
  const text = value?.$date ?? stringify(value);
  const cell = createClipped("td", text, MAX_PROPERTY_LENGTH);
  cell.classList.toggle("long", text.length > 16);
  cell.classList.toggle("wide", text.length > 36);
  return cell;
}

function createCell(column, value) {
  // Only the application's own values need quotes to show their type.
  const isText = typeof value === "string" &&
    !/^(key|value|input)$/.test(column);
  const text = isText ? escapeText(value) : stringify(value);
  const cell = createClipped("td", text, MAX_CELL_LENGTH);
  if (column === "due" && place.table === "$timers") {
    write(cell, text.replace("T", "\n"));
  }
  cell.dataset.column = column;
  cell.classList.toggle("long", text.length > 16);
  return cell;
}

/** As in src/util/clip.ts. */
function clip(text, maxLength) {
  if (text.length <= maxLength) return text;
  const graphemes = new Intl.Segmenter().segment(text.slice(0, maxLength + 2));
  return text.slice(0, graphemes.containing(maxLength).index);
}

function createClipped(name, text, maxLength) {
  const element = create(name, clip(text, maxLength));
  if (text.length > maxLength) {
    const onclick = (event) => {
      // Following the link would scroll the page, and move the focus.
      event.preventDefault();
      write(element, text);
    };
    element.append(create("a", "… show all", { href: "#data", onclick }));
  }
  return element;
}

function createRepairButton(
  action,
  { etag, id, key, kind, value },
  { group, table },
) {
  const [label, text] = REPAIRS[action];
  const title = `${label} ${
    id
      ? `${kind === "task" ? kind : "timer"} ${id}`
      : `${table}[${stringify(key)}]`
  }`;
  const editor = $("#editor textarea");
  const send = async () => {
    const repair = id ? { action, id } : { action, table, key, etag };
    const body = action === "set"
      ? withTyped(repair, "value", editor.value)
      : repair;
    // Also reload after a conflict, so that the next edit starts from the new row.
    await post(`${dataPath(group)}/repair`, body).finally(() => browse(place));
  };
  const onclick = () => {
    editor.defaultValue = stringify(value, 2);
    ask(title, text, send, action === "set" ? $("#editor") : undefined);
  };
  return create("button", label, { ariaLabel: title, onclick });
}

/**
 * The idempotency keys of commands whose result has not arrived, by request.
 * They survive a reload, unless the browser blocks storage.
 */
let pendingKeys = {};
try {
  pendingKeys = sessionStorage;
} catch { /* The keys stay in memory. */ }
const retriedKeys = new Set();

/** Sends a command with the same key until its result arrives. */
async function sendCommand(path, call) {
  const id = nameRequest(path, call);
  if (pendingKeys[id] !== undefined) retriedKeys.add(pendingKeys[id]);
  // `randomUUID` needs HTTPS.
  pendingKeys[id] ??= crypto.getRandomValues(new Uint32Array(4)).join("-");
  const key = pendingKeys[id];
  try {
    const body = await post(path, call, { "idempotency-key": key });
    delete pendingKeys[id];
    return body;
  } catch (error) {
    // Unlike a handler's error, a refusal says nothing about other attempts.
    const isRefused = error.outcome === "notAppended" && !retriedKeys.has(key);
    if (isRefused || error.code === "handlerError") delete pendingKeys[id];
    throw error;
  }
}

/** Whitespace does not make another request. */
function nameRequest(path, call) {
  return `balsa ${BASE}${path} ${JSON.stringify(JSON.parse(call))}`;
}

/** Returns a function that shows a result, unless it was cleared again since. */
function clearResult() {
  const run = ++latestRun;
  write($("#result"), "");
  return (text, className = "") => {
    if (run !== latestRun) return;
    write($("#result"), text);
    $("#result").className = className;
  };
}

async function runCall(showResult) {
  const { kind, name } = JSON.parse(callField.value);
  const caller = $("#call input").value || undefined;
  const text = $("#call textarea").value.trim();
  const fields = { kind, name, caller };
  const call = text === ""
    ? JSON.stringify(fields)
    : withTyped(fields, "input", text);
  const path = `${dataPath(place.group)}/call`;
  if (kind === "query") {
    const { result } = await post(path, call);
    return showResult(stringify(result, 2) || "undefined");
  }
  const title = `Run ${name}${caller ? ` as ${stringify(caller)}` : ""}`;
  const warning = pendingKeys[nameRequest(path, call)] === undefined
    ? "This command may change data."
    : "This retries your last attempt. If that took effect and its idempotency key has not expired, you get its result, and the command does not run again.";
  ask(title, warning, async () => {
    const { result } = await sendCommand(path, call);
    showResult(stringify(result, 2) || "Done");
    browse(place);
  });
}

$("#call").onsubmit = (event) => {
  event.preventDefault();
  if (callField.value === "") return;
  const show = clearResult();
  runCall(show).catch((error) => show(describeError(error), "problem"));
};

$("#filter").onsubmit = (event) => {
  event.preventDefault();
  const { group, index, prefix = "", table } = place;
  const { value } = prefixField;
  browse(value === prefix ? place : { group, table, index, prefix: value });
};

indexField.onchange = () =>
  browse({ group: place.group, table: place.table, index: indexField.value });
groupField.onchange = () => {
  clearResult();
  browse({ group: groupField.value });
};
addEventListener("hashchange", showView);
