/** The module that `main.mjs` passes as `setup`. */
const setup = (sql) => sql.function("twice", (value) => 2 * Number(value));
export default setup;
