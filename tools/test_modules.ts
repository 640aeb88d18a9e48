/**
 * Creates the modules of a test run. Loading the library takes about as long as
 * running a test file, so many files share one module.
 *
 * @module
 */

/** Number of shared modules. */
const SHARED_COUNT = 16;

/** A hook outside of `describe()`. It applies to all tests of its module. */
const moduleHook = /^(?:before|after)(?:Each)?\(/m;

/**
 * Writes modules that import the test files, and returns their paths. A file
 * with hooks outside of `describe()` gets its own module.
 */
export async function writeTestModules(
  folder: string,
  files: readonly string[],
): Promise<string[]> {
  const root = new URL("../", import.meta.url);
  const modules = new Map<string, string[]>();
  let sharedCount = 0;
  for (const file of files) {
    const text = await Deno.readTextFile(new URL(file, root));
    // Node and Bun sort the modules by name. Shared modules take longest, so
    // their names begin with a digit and they start first.
    const name = moduleHook.test(text)
      ? file.slice("tests/".length).replaceAll("/", "_")
      : `${sharedCount++ % SHARED_COUNT}_shared_test.ts`;
    modules.set(name, [...modules.get(name) ?? [], file]);
  }
  const paths = [...modules.keys()].sort().map((name) => `${folder}/${name}`);
  await Promise.all(
    [...modules].map(async ([name, imported]) => {
      const lines = imported.map((file) =>
        `import "${new URL(file, root)}";\n`
      );
      await Deno.writeTextFile(`${folder}/${name}`, lines.join(""));
    }),
  );
  return paths;
}
