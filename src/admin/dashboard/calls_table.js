// The table of calls. This file is appended to page.js, and shares its scope.

/** Returns a column of numbers, which sorts the largest first. */
function numberColumn(title, read, toText, toValues) {
  const compare = (a, b) => read(a) - read(b);
  return [title, (call) => toText(read(call)), compare, -1, toValues];
}

function textColumn(title, read) {
  return [title, read, (a, b) => compareNames(read(a), read(b)), 1];
}

const perCall = (field) => (row) => row[field] / (row.calls || 1);
const isNearLimit = (used) => used > 0.5;
const formatLimit = (used) =>
  `${isNearLimit(used) ? "Warning: " : ""}${Math.floor(100 * used)}%`;
// The last slot is still filling, so its count would look like a drop.
const plotCalls = ({ slots }) => slots.slice(0, -1).map(([calls]) => calls);
const plotMs = ({ slots }) => slots.map(([n, ms]) => n > 0 ? ms / n : null);

const CALL_COLUMNS = [
  textColumn("Name", (row) => escapeText(row.name)),
  textColumn("Kind", (row) => row.kind),
  numberColumn("Calls", (row) => row.calls, format, plotCalls),
  numberColumn("Errors", (row) => row.errors, format),
  numberColumn("Total time", (row) => row.ms, duration),
  numberColumn("Time per call", perCall("ms"), duration, plotMs),
  numberColumn("Rows per call", perCall("rows"), count),
  numberColumn("Limit used", (row) => row.limitUsed, formatLimit),
];

const callTable = new LiveTable("calls", CALL_COLUMNS, 4, (data) => {
  const { calls, missing } = data;
  // Show the calls near a limit first, even if they are rare.
  const isNear = (row) => isNearLimit(row.limitUsed);
  calls.sort((a, b) => isNear(b) - isNear(a) || callTable.compare(a, b));
  callTable.show(calls);
  for (const [i, row] of [...$("#calls tbody").rows].entries()) {
    row.classList.toggle("problem", isNear(calls[i]));
  }
  const notes = missing.map((id) => `Member ${id} is not included.`);
  if (calls.length === 0) notes.unshift("No calls.");
  write($("#calls-note"), notes.join(" "));
  $("#show-statements").hidden = !calls.some(({ kind }) => kind === "sql");
});

$("#show-statements").onclick = () => {
  const text = "The text of SQL statements needs the administrator's token.";
  // Unlike the calls, this route refuses a token that is too weak.
  ask("Show statements", text, () => get("/explain"), tokenField);
};
