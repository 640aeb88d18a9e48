// The table of groups. This file is appended to page.js, and shares its scope.

/** Maximum number of rendered rows. Sorting and searching cover all groups. */
const MAX_GROUP_ROWS = 100;
const GROUPS_MS = 2_000;

const { compare: compareNames } = new Intl.Collator("en", { numeric: true });

/** As in src/util/group_selector.ts. */
const labelGroup = (selector) =>
  selector === "number:1" ? "(first group)" : escapeText(selector);

/** For each column: title, text of a cell, comparison, and first direction. */
const GROUP_COLUMNS = [
  [
    "Name",
    ({ selector }) => labelGroup(selector).replaceAll("\n", "\\n"),
    (a, b) => compareNames(labelGroup(a.selector), labelGroup(b.selector)),
    1,
  ],
  ["Size", ({ bytes }) => orDash(bytes, size), (a, b) => a.bytes - b.bytes, -1],
  [
    "Writes/s",
    ({ writesPerSecond }) => orDash(writesPerSecond, count),
    (a, b) => a.writesPerSecond - b.writesPerSecond,
    -1,
  ],
  [
    "Leader",
    ({ leader }) => orDash(leader, (id) => `Member ${id}`),
    (a, b) => a.leader - b.leader,
    1,
  ],
  [
    "Problems",
    ({ problems }) => problems.join("; "),
    (a, b) => a.problems.length - b.problems.length,
    -1,
  ],
];

const groupSearch = $("#group-search");
let groups = [];
let order = { column: GROUP_COLUMNS.length - 1, direction: -1 };
let groupsDueAt = 0;

/**
 * Reloads the list of groups if that is due. The interval grows with the number
 * of groups.
 */
// deno-lint-ignore no-unused-vars -- page.js calls it.
async function refreshGroups() {
  if (document.hidden || performance.now() < groupsDueAt) return;
  groupsDueAt = Infinity;
  try {
    ({ groups } = await get("/groups", AbortSignal.timeout(4 * SILENT_MS)));
    write($("#groups-error"), "");
    showGroupTable();
    showGroupChoice();
  } catch (error) {
    const message = describeError(error);
    write($("#groups-error"), `The table is out of date: ${message}`);
  }
  groupsDueAt = performance.now() + Math.max(GROUPS_MS, groups.length);
}

function showGroupTable() {
  const wanted = groupSearch.value.toLowerCase();
  const [, , compare] = GROUP_COLUMNS[order.column];
  const isExact = ({ selector }) => selector === groupSearch.value;
  const found = groups.filter(({ problems, selector }) =>
    [selector, labelGroup(selector), ...problems].some((text) =>
      text.toLowerCase().includes(wanted)
    )
  ).sort((a, b) =>
    // Put an exact match first, because a short name can match more groups than
    // the table shows.
    isExact(b) - isExact(a) || order.direction * compare(a, b) ||
    b.writesPerSecond - a.writesPerSecond || b.bytes - a.bytes
  );
  const shown = found.slice(0, MAX_GROUP_ROWS);
  const body = $("#groups tbody");
  while (body.rows.length > shown.length) body.deleteRow(-1);
  for (const [i, group] of shown.entries()) {
    const row = body.rows[i] ?? body.insertRow();
    for (const [j, [, toText]] of GROUP_COLUMNS.entries()) {
      write(row.cells[j] ?? row.insertCell(), toText(group));
    }
  }
  const direction = order.direction > 0 ? "ascending" : "descending";
  for (const cell of $("#groups thead tr").cells) {
    cell.ariaSort = cell.cellIndex === order.column ? direction : null;
  }
  const troubled = groups.filter(({ problems }) => problems.length > 0);
  const total = `${format(found.length)}${wanted && " found"}`;
  write(
    $("#groups-range"),
    `Showing ${shown.length} of ${total}. Groups with problems: ${
      format(troubled.length)
    }.`,
  );
}

for (const [column, [title, , , first]] of GROUP_COLUMNS.entries()) {
  const onclick = () => {
    const direction = column === order.column ? -order.direction : first;
    order = { column, direction };
    showGroupTable();
    $("#groups").scrollTop = 0;
  };
  $("#groups thead tr").appendChild(create("th", "", { scope: "col" }))
    .append(create("button", title, { type: "button", onclick }));
}
groupSearch.oninput = showGroupTable;
