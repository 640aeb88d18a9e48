/** The module that `main.mjs` passes as `setup`. */
export default function (sql) {
  sql.function("twice", (value) => 2 * Number(value));
}
