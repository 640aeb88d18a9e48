// The table of groups. This file is appended to page.js, and shares its scope.

/** Maximum number of rendered rows. Sorting and searching cover all groups. */
const MAX_GROUP_ROWS = 100;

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
const groupTable = new LiveTable("groups", GROUP_COLUMNS, 4, (data) => {
  ({ groups } = data);
  showGroupTable();
  showGroupChoice();
});

function showGroupTable() {
  const wanted = groupSearch.value.toLowerCase();
  const isExact = ({ selector }) => selector === groupSearch.value;
  const found = groups.filter(({ problems, selector }) =>
    [selector, labelGroup(selector), ...problems].some((text) =>
      text.toLowerCase().includes(wanted)
    )
  ).sort((a, b) =>
    // Put an exact match first, because a short name can match more groups than
    // the table shows.
    isExact(b) - isExact(a) || groupTable.compare(a, b) ||
    b.writesPerSecond - a.writesPerSecond || b.bytes - a.bytes
  );
  const shown = found.slice(0, MAX_GROUP_ROWS);
  groupTable.show(shown);
  const troubled = groups.filter(({ problems }) => problems.length > 0);
  const total = `${format(found.length)}${wanted && " found"}`;
  write(
    $("#groups-range"),
    `Showing ${shown.length} of ${total}. Groups with problems: ${
      format(troubled.length)
    }.`,
  );
}

groupSearch.oninput = showGroupTable;
