import { describe, it } from "node:test";
import { assertEquals, assertMatch } from "@std/assert";
import { LineWriter } from "../../../src/util/line_writer.ts";

/** A reader that reads nothing until `takeAll` is called. */
class SlowReader {
  text = "";
  #takes: (() => void)[] = [];

  readonly write = (text: string): Promise<void> =>
    new Promise((resolve) => {
      this.#takes.push(() => {
        this.text += text;
        resolve();
      });
    });

  /** Reads everything until the writer is done. */
  async takeAll(writer: LineWriter): Promise<void> {
    let isDone = false;
    const done = writer.written().then(() => isDone = true);
    while (!isDone) {
      for (const take of this.#takes.splice(0)) take();
      await Promise.resolve();
    }
    await done;
  }
}

describe("LineWriter", () => {
  it("keeps the order of the lines", async () => {
    const reader = new SlowReader();
    const writer = new LineWriter(reader.write, 100);
    for (const line of ["a", "b", "c"]) writer.line(line);
    await reader.takeAll(writer);
    writer.line("d");
    await reader.takeAll(writer);
    assertEquals(reader.text, "a\nb\nc\nd\n");
    assertEquals(writer.dropped, 0);
  });

  it("drops lines if the reader is too slow, and reports their number later", async () => {
    const reader = new SlowReader();
    const writer = new LineWriter(reader.write, 17);
    // The last two lines do not fit.
    for (const line of ["first", "second", "3rd", "4th", "5th"]) {
      writer.line(line);
    }
    assertEquals(writer.dropped, 2);
    await reader.takeAll(writer);
    assertEquals(
      reader.text,
      "first\nsecond\n3rd\ndropped 2 log lines: standard error was not read in time\n",
    );
    writer.line("again");
    await reader.takeAll(writer);
    assertMatch(reader.text, /in time\nagain\n$/);
    assertEquals(writer.dropped, 2);
  });

  it("counts lines that fail because the reader has closed the pipe", async () => {
    const writer = new LineWriter(() => Promise.reject(new Error("gone")), 10);
    writer.line("a");
    writer.line("b");
    await writer.written();
    assertEquals(writer.dropped, 2);
  });
});
