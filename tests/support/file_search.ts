/** Searches files for data that must have been erased. */
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";

/** Returns the files below a directory that contain an ASCII text. */
export function filesWith(directory: string, text: string): string[] {
  // Reserved keys, such as the names of groups, are stored as UTF-16.
  const forms = [text, [...text].join("\0")];
  return readdirSync(directory, { withFileTypes: true }).flatMap((entry) => {
    const path = join(directory, entry.name);
    try {
      if (entry.isDirectory()) return filesWith(path, text);
      if (!entry.isFile()) return [];
      const bytes = readFileSync(path);
      return forms.some((form) => bytes.includes(form)) ? [path] : [];
    } catch (error) {
      // A running member may have deleted the file meanwhile.
      if (Reflect.get(Object(error), "code") === "ENOENT") return [];
      throw error;
    }
  });
}
