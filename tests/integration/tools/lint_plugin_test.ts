import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import plugin from "../../../tools/lint_plugin.ts";

/** Returns the ids of the violated rules in order. */
function broken(fileName: string, source: string): string[] {
  return Deno.lint.runPlugin(plugin, fileName, source)
    .map((diagnostic) => diagnostic.id);
}

function repeat(line: string, count: number): string {
  return `${line}\n`.repeat(count);
}

describe("no-built-in-instanceof", () => {
  it("refuses only built-in classes, and only in the library", () => {
    assertEquals(broken("src/x.ts", "a instanceof Map;"), [
      "balsa/no-built-in-instanceof",
    ]);
    assertEquals(broken("src/x.ts", "a instanceof RaftError;"), []);
    assertEquals(broken("tools/x.ts", "a instanceof Map;"), []);
  });
});

describe("the readability rules", () => {
  const cases = [
    ["no-inline-void", "() => void (a = 1);", "() => { a = 1; };"],
    ["no-inline-void", "() => { return void run(); };", "void run();"],
    ["no-name-it", "rows.map((it) => 1);", "rows.map((row) => row.it);"],
    ["no-name-it", "for (const [it] of rows);", "run({ it: 1 });"],
    ["one-reader", "JSON.parse(text);", "parseJsonText(text);"],
    ["one-reader", 'url.replace(/\\/+$/, "");', 'url.replace(/\\/.*/, "");'],
    ["no-object-call", "Object(a).name;", "Object.keys(a);"],
  ] as const;
  for (const [rule, terse, plain] of cases) {
    it(`${rule} reports ${terse} only in the library`, () => {
      assertEquals(broken("src/x.ts", terse), [`balsa/${rule}`]);
      assertEquals(broken("src/x.ts", plain), []);
      assertEquals(broken("tools/x.ts", terse), []);
    });
  }
});

describe("no-message-matching", () => {
  for (
    const source of [
      'error.message.startsWith("Cannot");',
      'result.error?.message.includes("quota");',
      'messageOf(error).replace(/^Cannot /, "");',
      "error.message.slice(action.length);",
      "/timed out/.test(state.reason);",
      "/timed out/.exec(String(error));",
      'error.message === "No leader";',
      'const text = messageOf(error); text.split(": ");',
    ]
  ) {
    it(`reports ${source} except in tests`, () => {
      for (const file of ["src/x.ts", "examples/x.ts", "contrib/etcd/x.ts"]) {
        assertEquals(broken(file, source), ["balsa/no-message-matching"]);
      }
      assertEquals(broken("tests/x.ts", source), []);
    });
  }

  it("allows a limit on the length, and a reason that is a code", () => {
    const source = 'error.message.slice(0, 200); reason === "removed";';
    assertEquals(broken("src/x.ts", source), []);
  });

  it("exempts only the named functions of a file", () => {
    const check = (name: string) =>
      broken("src/cli/program.ts", `function ${name}() { message.split(a); }`);
    assertEquals(check("refusal"), []);
    assertEquals(check("other"), ["balsa/no-message-matching"]);
  });
});

describe("core-purity", () => {
  const impure: readonly string[] = [
    "export const now = Date.now();",
    "export const chance = Math.random();",
    "setTimeout(() => {}, 1);",
    "setInterval(() => {}, 1);",
    "queueMicrotask(() => {});",
    "export type Later = Promise<void>;",
    "export async function later(): Promise<void> {}",
    "export const later = async () => {};",
    "export function* steps() { for (const x of [1]) yield x; } await 1;",
    'export const load = () => import("./other.ts");',
    "export const pid = Deno.pid;",
    "export const version = Bun.version;",
    "export const memory = process.memoryUsage();",
    'fetch("http://127.0.0.1");',
    "export const all = globalThis;",
    'console.log("hello");',
    "export const now = performance.now();",
    "export const id = crypto.randomUUID();",
    "export const short = { Date };",
    "export const signal = AbortSignal.timeout(1);",
  ];
  for (const source of impure) {
    it(`refuses ${source} in src/core`, () => {
      const ids = broken("src/core/x.ts", source);
      assertEquals(ids.includes("balsa/core-purity"), true);
    });
  }

  it("refuses `for await` and async methods in src/core", () => {
    const source = "export class A { async run(x: AsyncIterable<number>) " +
      "{ for await (const y of x) void y; } }";
    assertEquals(broken("src/core/x.ts", source), [
      "balsa/core-purity",
      "balsa/core-purity",
    ]);
  });

  it("accepts properties and methods that have the name of a forbidden global", () => {
    const source = "export const x = { process: 1 };\n" +
      "export const y = x.process + Math.floor(1.5);\n" +
      "export interface Z { readonly performance: number }\n" +
      "export class W { readonly console = 1; fetch() { return 2; } }\n";
    assertEquals(broken("src/core/x.ts", source), []);
  });

  it("accepts clocks and promises outside of src/core", () => {
    const source = "export async function later() { await Promise.all([]); " +
      "setTimeout(() => {}, Date.now()); }";
    assertEquals(broken("src/host/x.ts", source), []);
  });
});

describe("error-message", () => {
  const bad: readonly string[] = [
    'throw new RaftError("notLeader", "cannot propose: no leader");',
    'throw new RaftError("notLeader", "Cannot propose: no leader.");',
    "throw new RaftError(code, `Cannot propose: ${reason}.`);",
    'throw new RangeError("term must be positive");',
    'throw new TypeError("Cannot read " + "the option.");',
    'throw new Error("Cannot read.");',
  ];
  for (const source of bad) {
    it(`refuses ${source}`, () => {
      assertEquals(broken("storage/x.ts", source), ["balsa/error-message"]);
    });
  }

  it("accepts capitalized messages without a final period, and skips those it cannot check", () => {
    const source = 'throw new RaftError("notLeader", "Cannot propose: none");' +
      "\nthrow new RangeError(`${name} is too large: ${got}`);" +
      "\nthrow new TypeError(message);" +
      '\nthrow new Whatever("free form.");' +
      '\nthrow new Error("Cannot " + what);';
    assertEquals(broken("storage/x.ts", source), []);
  });

  it("accepts any message in tests", () => {
    assertEquals(broken("tests/x.ts", 'throw new Error("boom.");'), []);
  });
});

describe("max-function-lines", () => {
  const body = (count: number) =>
    `export function long(): void {\n${repeat("  step();", count)}}\n`;

  for (const folder of ["src/host", "storage/wal", "transports/tcp"]) {
    it(`refuses a function of 71 lines in ${folder}`, () => {
      assertEquals(broken(`${folder}/x.ts`, body(69)), [
        "balsa/max-function-lines",
      ]);
    });
  }

  it("refuses long methods and arrow functions", () => {
    const lines = repeat("  step();", 70);
    const source = `export class A { run(): void {\n${lines}} }\n` +
      `export const f = () => {\n${lines}};\n`;
    assertEquals(broken("src/host/x.ts", source), [
      "balsa/max-function-lines",
      "balsa/max-function-lines",
    ]);
  });

  it("accepts 70 lines, and more in tests", () => {
    assertEquals(broken("src/host/x.ts", body(68)), []);
    assertEquals(broken("tests/host/x.ts", body(90)), []);
  });
});

describe("no-boolean-argument", () => {
  it("refuses boolean literals as arguments of the project's own functions", () => {
    const source = "send(frame, true); class A { m() { this.#run(false); } }";
    assertEquals(broken("src/host/x.ts", source), [
      "balsa/no-boolean-argument",
      "balsa/no-boolean-argument",
    ]);
  });

  it("accepts named options, platform functions, and any argument in tests", () => {
    const source = "send(frame, { urgent: true }); view.getUint32(0, true);";
    assertEquals(broken("src/host/x.ts", source), []);
    assertEquals(broken("tests/x.ts", "assertEquals(x, true);"), []);
  });
});

describe("no-console-in-library", () => {
  for (const file of ["mod.ts", "src/host/x.ts", "storage/x.ts"]) {
    it(`refuses console in ${file}`, () => {
      assertEquals(broken(file, 'console.error("lost");'), [
        "balsa/no-console-in-library",
      ]);
    });
  }

  it("accepts console in programs", () => {
    for (const file of ["examples/x.ts", "bench/x.ts", "tests/x.ts"]) {
      assertEquals(broken(file, 'console.log("ready");'), []);
    }
  });
});

describe("no-top-level-await-in-library", () => {
  it("refuses top-level await", () => {
    const source = "await 1; for await (const x of y) void x;";
    assertEquals(broken("src/host/x.ts", source), [
      "balsa/no-top-level-await-in-library",
      "balsa/no-top-level-await-in-library",
    ]);
  });

  it("accepts await in functions, and top-level await in programs", () => {
    const source = "export async function f() { await 1; }";
    assertEquals(broken("src/host/x.ts", source), []);
    assertEquals(broken("examples/x.ts", "await 1;"), []);
  });
});

describe("no-ts-private", () => {
  it("refuses private fields and methods", () => {
    const source = "export class A { private x = 1; private run(): void {} }";
    assertEquals(broken("examples/x.ts", source), [
      "balsa/no-ts-private",
      "balsa/no-ts-private",
    ]);
  });

  it("accepts #private and public members, and private constructors", () => {
    const source = "export class A { #x = 1; public run(): void {} " +
      "private constructor() {} }";
    assertEquals(broken("examples/x.ts", source), []);
  });
});

describe("no-server-internals", () => {
  const rule = "balsa/no-server-internals";
  for (
    const source of [
      "socket._handle.close();",
      'Reflect.get(socket, "_handle");',
      "Object.assign(server, { httpAllowHalfOpen: true });",
      'server.emit("listening");',
      'Object.defineProperty(server, "listening", { value: true });',
      "Object.assign(server, { listening: true });",
      "server.listening = true;",
    ]
  ) {
    it(`allows ${source} only in the Deno workarounds module`, () => {
      assertEquals(broken("examples/x.ts", source).includes(rule), true);
      assertEquals(broken("transports/node/deno_bugs.ts", source), []);
    });
  }

  it("allows code that waits until a server listens", () => {
    const source = 'if (!server.listening) server.once("listening", start);';
    assertEquals(broken("examples/x.ts", source), []);
  });
});

describe("options-read-once", () => {
  const check = (body: string) =>
    broken("src/x.ts", `function run(options) { ${body} }`);

  it("reports a later use of the original", () => {
    for (
      const body of [
        "checkOptions(a, options, S); use(options.id);",
        "const own = parseOptions(a, S, options); use(own, { ...options });",
      ]
    ) assertEquals(check(body), ["balsa/options-read-once"], body);
  });

  it("allows the copy to replace the original", () => {
    const body = "options = checkOptions(a, options, S); use(options);";
    assertEquals(check(body), []);
  });
});

describe("no-top-level-hook", () => {
  it("refuses a hook outside describe() in files that share a process", () => {
    const hook = "afterEach(() => {});";
    const file = "tests/host/x_test.ts";
    assertEquals(broken(file, hook), ["balsa/no-top-level-hook"]);
    assertEquals(broken(file, `describe("x", () => { ${hook} });`), []);
    assertEquals(broken("tests/e2e/x_test.ts", hook), []);
  });
});

describe("plain-suite", () => {
  it("refuses suites whose tests could go uncounted", () => {
    for (
      const source of [
        `describe("x", async () => { await 1; });`,
        `describe("x", { skip: true }, () => {});`,
        `describe.only("x", () => {});`,
      ]
    ) {
      assertEquals(broken("tests/host/x_test.ts", source), [
        "balsa/plain-suite",
      ]);
    }
  });
});
