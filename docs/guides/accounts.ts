// A state machine that keeps account balances in its own SQLite database.
import { realpathSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { DatabaseSync } from "node:sqlite";
import type {
  CommittedCommand,
  DiskMachine,
  Schema,
  SnapshotSource,
  StateMachine,
} from "@balsa/raft";
import * as z from "zod";

type Command = { name: string; amount: number };

export class Accounts
  implements StateMachine<Command, number, string, number>, DiskMachine {
  readonly command: Schema<Command> = z.strictObject({
    name: z.string(),
    amount: z.int(),
  });
  appliedIndex = 0;
  #path: string;
  #db!: DatabaseSync;

  constructor(path: string) {
    this.#path = path;
  }

  open(): void {
    // Deno's SQLite refuses a path with a symbolic link.
    this.#path = join(realpathSync(dirname(this.#path)), basename(this.#path));
    this.#db = new DatabaseSync(this.#path);
    this.#db.exec(`
      PRAGMA journal_mode = WAL;
      CREATE TABLE IF NOT EXISTS accounts (name TEXT PRIMARY KEY, total INTEGER);
      CREATE TABLE IF NOT EXISTS applied (entry INTEGER);
    `);
    const row = this.#db.prepare("SELECT entry FROM applied").get();
    this.appliedIndex = Number(row?.entry ?? 0);
  }

  close(): void {
    this.#db.close();
  }

  apply(entries: readonly CommittedCommand<Command>[]): number[] {
    return this.#change(entries.at(-1)?.index ?? this.appliedIndex, () => {
      const add = this.#db.prepare(`
        INSERT INTO accounts VALUES (?, ?)
        ON CONFLICT DO UPDATE SET total = total + excluded.total
        RETURNING total`);
      return entries.map(({ command: { name, amount } }) =>
        Number(add.get(name, amount)?.total)
      );
    });
  }

  /** Changes the state and `appliedIndex` in one transaction. */
  #change<T>(index: number, work: () => T): T {
    this.#db.exec("BEGIN");
    const result = work();
    this.#db.exec("DELETE FROM applied");
    this.#db.prepare("INSERT INTO applied VALUES (?)").run(index);
    this.#db.exec("COMMIT");
    this.appliedIndex = index;
    return result;
  }

  query(name: string): number {
    const found = this.#db.prepare("SELECT total FROM accounts WHERE name = ?");
    return Number(found.get(name)?.total ?? 0);
  }

  snapshot(): SnapshotSource {
    // This connection sees the current state until its transaction ends.
    const reader = new DatabaseSync(this.#path, { readOnly: true });
    reader.exec("BEGIN");
    const index = reader.prepare("SELECT entry FROM applied").get()?.entry ?? 0;
    const encoder = new TextEncoder();
    return {
      async *chunks() {
        yield encoder.encode(`${index}\n`);
        const rows = reader.prepare("SELECT * FROM accounts ORDER BY name");
        for (const row of rows.iterate()) {
          yield encoder.encode(`${JSON.stringify([row.name, row.total])}\n`);
        }
      },
      release: () => reader.close(),
    };
  }

  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    const decoder = new TextDecoder();
    let text = "";
    for await (const chunk of chunks) {
      text += decoder.decode(chunk, { stream: true });
    }
    const [index, ...lines] = text.trimEnd().split("\n");
    this.#change(Number(index), () => {
      this.#db.exec("DELETE FROM accounts");
      const add = this.#db.prepare("INSERT INTO accounts VALUES (?, ?)");
      for (const line of lines) {
        add.run(...JSON.parse(line) as [string, number]);
      }
    });
  }
}
