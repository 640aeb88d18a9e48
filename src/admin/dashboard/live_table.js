// A table that reloads and sorts itself. This file is appended to page.js, and
// shares its scope.

const RELOAD_MS = 2_000;

// deno-lint-ignore no-unused-vars -- The tables' files use it.
class LiveTable {
  /** The latest response. */
  data;
  #name;
  #columns;
  #order;
  #draw;
  #dueAt = 0;

  /**
   * `name` is the id of the table's box, its route, and the list in the response.
   * A column has a title, the text of a cell, a comparison, the first direction,
   * and optionally the values of a plot.
   */
  constructor(name, columns, sorted, draw) {
    this.#name = name;
    this.#columns = columns;
    this.#order = { column: sorted, direction: -1 };
    this.#draw = draw;
    for (const [column, [title, , , first]] of columns.entries()) {
      const onclick = () => {
        const { column: last, direction } = this.#order;
        this.#order = {
          column,
          direction: column === last ? -direction : first,
        };
        if (this.data !== undefined) draw(this.data);
        $(`#${name}`).scrollTop = 0;
      };
      $(`#${name} thead tr`).appendChild(create("th", "", { scope: "col" }))
        .append(create("button", title, { type: "button", onclick }));
    }
  }

  /** Reloads the rows if that is due. The interval grows with their number. */
  async refresh() {
    if (document.hidden || performance.now() < this.#dueAt) return;
    this.#dueAt = Infinity;
    const name = this.#name;
    try {
      this.data = await get(`/${name}`, AbortSignal.timeout(4 * SILENT_MS));
      write($(`#${name}-error`), "");
      this.#draw(this.data);
    } catch (error) {
      const message = describeError(error);
      write($(`#${name}-error`), `The table is out of date: ${message}`);
    }
    const rowCount = this.data?.[name].length ?? 0;
    this.#dueAt = performance.now() + Math.max(RELOAD_MS, rowCount);
  }

  compare(a, b) {
    return this.#order.direction * this.#columns[this.#order.column][2](a, b);
  }

  show(items) {
    const body = $(`#${this.#name} tbody`);
    while (body.rows.length > items.length) body.deleteRow(-1);
    for (const [i, item] of items.entries()) {
      const row = body.rows[i] ?? body.insertRow();
      for (const [j, [, toText, , , toValues]] of this.#columns.entries()) {
        const cell = row.cells[j] ??
          row.appendChild(toValues ? cloneTemplate("#plot") : create("td", ""));
        write($("span", cell) ?? cell, toText(item));
        if (toValues) plot($("path", cell), toValues(item));
      }
    }
    const direction = this.#order.direction > 0 ? "ascending" : "descending";
    for (const cell of $(`#${this.#name} thead tr`).cells) {
      cell.ariaSort = cell.cellIndex === this.#order.column ? direction : null;
    }
  }
}
