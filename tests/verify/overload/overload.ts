/**
 * Runs loads against three new members with the default timing, and evaluates what
 * happens to the members and to an innocent client.
 *
 * @module
 */
import { readFileSync, writeFileSync } from "node:fs";
import { connect } from "../../../src/rpc/client/mod.ts";
import { CA } from "../../support/certificates.ts";
import { ProcessCluster } from "../../support/e2e/cluster.ts";
import { type Command, TestProcess } from "../../support/e2e/process.ts";
import { RpcClient } from "../../support/e2e/rpc.ts";
import { freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { sleep, withTimeout } from "../../support/waiting.ts";
import { type Outcomes, type Target, TOKEN } from "./attacker.ts";
import { type Load, LOADS } from "./loads.ts";
import type { newService } from "./machine.ts";
import type { MemberReport } from "./member.ts";
import { longerOf, type Turns } from "./meter.ts";

export interface Programs {
  /** Assigned round-robin. */
  readonly members: readonly Command[];
  readonly attacker: Command;
}

export interface Result {
  /** The worst of all members. */
  readonly turns: Turns;
  /** The peak resident memory of the largest member. */
  readonly peakBytes: number;
  /** The longest that the innocent client has waited for a call. */
  readonly slowestMs: number;
  /** For each load. */
  readonly outcomes: readonly Outcomes[];
  readonly violations: readonly string[];
}

const IDS = [1, 2, 3];
/** Includes the runtime itself and uncollected garbage. */
const MAX_BYTES = 768 << 20;
/** Feeds, requests and responses each have a limit, and a mixture reaches several. */
const FURTHER_LOAD_BYTES = 128 << 20;
/** Half of the election timeout. A longer turn is a fault on a follower too. */
const MAX_TURN_MS = 500;
const FROZEN_MS = 15_000;
const ATTACK_MS = 60_000;
/** An election that the end of a load has caused shows within this time. */
const AFTERMATH_MS = 200;

/** Runs the loads at the same time. */
export async function runLoads(
  programs: Programs,
  names: readonly string[],
  seed: number,
): Promise<Result> {
  const loads = names.map((name) => present(LOADS[name]));
  const ports = await freePorts(9);
  await using cluster = new ProcessCluster({
    programs: programs.members,
    ports: { raft: ports.slice(0, 3), http: ports.slice(3, 6) },
  });
  const victimOf = (id: number) => ({
    rpc: cluster.address(id, "http"),
    admin: `127.0.0.1:${ports[5 + id]}`,
  });
  const members = IDS.map((id) => {
    const options = {
      id,
      members: IDS.map((it) => cluster.address(it)),
      directory: cluster.memberDirectory(id),
      secret: "the secret of a cluster under overload",
      admin: { listen: victimOf(id).admin, token: TOKEN },
      limits: Object.assign({}, ...loads.map(({ limits }) => limits)),
      tuning: { leaseReads: true },
    };
    const args = [victimOf(id).rpc, JSON.stringify(options)];
    return new RpcClient(cluster.launch(id, args));
  });
  const { leader, term } = await cluster.until(
    "agree on a leader",
    async () => {
      const [first, ...others] = await Promise.all(members.map(askForReport));
      const isAgreed = others.every((it) => it.leader === first?.leader);
      return isAgreed && first?.leader
        ? { ...first, leader: first.leader }
        : false;
    },
  );
  const target: Target = {
    leader: victimOf(leader),
    followers: IDS.filter((id) => id !== leader).map(victimOf),
    hasNodeHttp: programs.members.some(([program]) => program === "node"),
  };

  const maxBytes = MAX_BYTES + (loads.length - 1) * FURTHER_LOAD_BYTES;
  const observer = new Observer(cluster, members, term, maxBytes);
  const authority = `${cluster.directory}/ca.pem`;
  writeFileSync(authority, CA);
  // The attacker must not take the cores from the members.
  await using attacker = new TestProcess([
    ...["nice", "-n", "10"],
    ...programs.attacker,
    ...[JSON.stringify(target), `${seed}`, ...names],
  ], { env: { DENO_CERT: authority } });
  const outcomes = await observer.observe(outcomesOf(attacker));
  const { peakBytes, slowestMs, turns } = observer;
  const violations = observer.evaluate(loads, outcomes);
  return { outcomes, peakBytes, slowestMs, turns, violations };
}

function askForReport(member: RpcClient): Promise<MemberReport> {
  return member.request("report", []) as Promise<MemberReport>;
}

async function outcomesOf(attacker: TestProcess): Promise<Outcomes[]> {
  const { code, err, out } = await withTimeout(
    attacker.ended,
    ATTACK_MS,
    "finish the attack",
  );
  if (code !== 0) throw new Error(`The attacker has failed: ${err}`);
  await sleep(AFTERMATH_MS);
  return JSON.parse(out);
}

/** Watches the members from outside, and acts as the innocent client. */
class Observer {
  turns: Turns = { cpuMs: 0, gapMs: 0, starvedMs: 0 };
  peakBytes = 0;
  slowestMs = 0;
  readonly #cluster: ProcessCluster;
  readonly #members: readonly RpcClient[];
  readonly #firstTerm: number;
  readonly #maxBytes: number;
  readonly #problems = new Set<string>();
  readonly #failures = new Set<string>();
  #hasElected = false;
  #isOver = false;

  constructor(
    cluster: ProcessCluster,
    members: RpcClient[],
    term: number,
    maxBytes: number,
  ) {
    this.#maxBytes = maxBytes;
    this.#cluster = cluster;
    this.#members = members;
    this.#firstTerm = term;
  }

  /** Returns no outcomes if the attack was cut short. */
  async observe(attack: Promise<Outcomes[]>): Promise<Outcomes[]> {
    const urls = IDS.map((id) => this.#cluster.url(id));
    const client = connect<typeof newService>(urls, {
      headers: { user: "ada" },
    });
    let outcomes: Outcomes[] = [];
    let round = 0;
    try {
      await Promise.all([
        attack.then((it) => outcomes = it).finally(() => this.#isOver = true),
        this.#repeat(() => this.#checkMemory()),
        ...IDS.map((id) => this.#repeat(() => this.#takeReport(id))),
        this.#repeat(async () => {
          // The length is constant, so that a full store accepts it too.
          const note = `${round++}`.padStart(8);
          try {
            await this.#time(client.commands.setNote(note));
            const found = await this.#time(client.queries.note());
            if (found !== note) throw new Error(`Read ${found}, not ${note}`);
          } catch (error) {
            this.#failures.add(`the innocent client failed: ${error}`);
          }
        }),
      ]);
    } catch (error) {
      this.#failures.add(error instanceof Error ? error.message : `${error}`);
    }
    this.#isOver = true;
    return outcomes;
  }

  evaluate(loads: readonly Load[], outcomes: readonly Outcomes[]): string[] {
    const violations = [...this.#failures];
    if (this.#hasElected) violations.push("there was an election");
    if (this.turns.cpuMs > MAX_TURN_MS) {
      violations.push(`a turn took more than ${MAX_TURN_MS} ms of CPU time`);
    }
    for (const [at, counts] of outcomes.entries()) {
      const { expects = ["ok"], problem } = present(loads[at]);
      for (const pattern of expects) {
        const isExpected = (it: string) => pattern.split("|").includes(it);
        if (Object.keys(counts).some(isExpected)) continue;
        // In a mixture, another load may hold all the room for large bodies.
        if (loads.length > 1 && "overloaded" in counts) continue;
        violations.push(`no request of the attacker ended with ${pattern}`);
      }
      if (problem !== undefined && !this.#problems.has(problem)) {
        violations.push(`no member listed the problem ${problem}`);
      }
    }
    return violations;
  }

  /** The last round begins after the attack, to see what it has left behind. */
  async #repeat(task: () => unknown): Promise<void> {
    for (; !this.#isOver; await sleep(50)) await task();
    await task();
  }

  async #time<T>(call: Promise<T>): Promise<T> {
    const start = performance.now();
    try {
      return await call;
    } finally {
      this.slowestMs = Math.max(this.slowestMs, performance.now() - start);
    }
  }

  async #takeReport(id: number): Promise<void> {
    const { problems, term, turns } = await withTimeout(
      askForReport(present(this.#members[id - 1])),
      FROZEN_MS,
      `get a report from member ${id}`,
    );
    this.turns = longerOf(this.turns, turns);
    this.#hasElected ||= term !== this.#firstTerm;
    for (const code of problems) this.#problems.add(code);
  }

  /** Works while a member is blocked, and throws before it exhausts the host. */
  #checkMemory(): void {
    for (const id of IDS) {
      const { isRunning, pid } = this.#cluster.process(id);
      if (!isRunning) throw new Error(`member ${id} has exited`);
      const status = readFileSync(`/proc/${pid}/status`, "utf8");
      const bytes = 1_024 * Number(/VmHWM:\s*(\d+)/.exec(status)?.[1] ?? 0);
      this.peakBytes = Math.max(this.peakBytes, bytes);
      if (bytes <= this.#maxBytes) continue;
      throw new Error(
        `member ${id} used more than ${this.#maxBytes >> 20} MiB`,
      );
    }
  }
}
