/**
 * The state of the page: the open run, the moment shown, and the selection.
 *
 * @module
 */
import { messageOf } from "../../../src/contracts/errors.ts";
import type { Chapter } from "./director.ts";
import type { Frame } from "./frame.ts";
import { formatLink, type Link, parseLink } from "./link.ts";
import { Run } from "./run.ts";
import { record, type Scenario } from "./scenarios.ts";
import { type Action, MAX_TIME_MS, type Script } from "./script.ts";

/** Starts with an election, so that a visitor need not wait for a timeout. */
export const SANDBOX: Script = {
  seed: 1,
  size: 5,
  rules: "balsa",
  actions: [{ at: 0, action: ["campaign", 1] }],
};

/** Commands run one after another. They report errors in `error`. */
export class Player {
  run = new Run(SANDBOX);
  frame: Frame = { time: 0, members: [], flights: [], cuts: [], requests: [] };
  /** Has a fraction during playback, so that messages move smoothly. */
  time = 0;
  isPlaying = false;
  /** Real milliseconds per virtual millisecond. */
  slowdown = 10;
  scenario: Scenario | undefined;
  chapters: readonly Chapter[] = [];
  selectedMember = 1;
  selectedFlight: number | undefined;
  error = "";
  onChange: (() => void) | undefined;
  #queue = Promise.resolve();

  get link(): string {
    const source = this.scenario ?? this.run.script;
    return formatLink({ source, time: Math.floor(this.time) });
  }

  /** Opens the sandbox if `fragment` is empty or invalid. */
  open(fragment: string): Promise<void> {
    return this.#enqueue(async () => {
      await this.#load({ source: SANDBOX });
      if (fragment !== "") await this.#load(parseLink(fragment));
    });
  }

  start(source: Scenario | Script): Promise<void> {
    return this.#enqueue(async () => {
      await this.#load({ source });
      this.isPlaying = this.scenario === undefined;
    });
  }

  set(
    changes: Partial<
      Pick<
        Player,
        "isPlaying" | "slowdown" | "selectedMember" | "selectedFlight" | "error"
      >
    >,
  ): Promise<void> {
    return this.#enqueue(() => void Object.assign(this, changes));
  }

  /** Lets real time pass. Playback pauses at each chapter. */
  advance(realMs: number): Promise<void> {
    return this.#enqueue(async () => {
      if (!this.isPlaying) return;
      const stop = this.chapters.find(({ time }) => time > this.time)?.time ??
        MAX_TIME_MS;
      await this.#show(Math.min(this.time + realMs / this.slowdown, stop));
      this.isPlaying = this.time < stop;
      if (this.time === MAX_TIME_MS) {
        this.error = "This run has reached its end. Rewind, or start a new run";
      }
    });
  }

  seek(time: number): Promise<void> {
    return this.#enqueue(() => {
      this.isPlaying = false;
      return this.#show(time);
    });
  }

  step(): Promise<void> {
    return this.#enqueue(async () => {
      this.isPlaying = false;
      await this.#show(await this.run.nextStep(Math.floor(this.time)));
    });
  }

  /** Branches off at the moment shown, which ends a scenario's narration. */
  act(...actions: readonly Action[]): Promise<void> {
    return this.#enqueue(async () => {
      this.frame = await this.run.act(Math.floor(this.time), ...actions);
      this.scenario = undefined;
      this.chapters = [];
    });
  }

  async #load({ source, time }: Link): Promise<void> {
    const { run, chapters } = "id" in source
      ? await record(source)
      : { run: new Run(source), chapters: [] };
    // The slider must cover the actions after `time` too.
    await run.seek(run.script.actions.at(-1)?.at ?? 0);
    this.run = run;
    this.chapters = chapters;
    this.scenario = "id" in source ? source : undefined;
    this.isPlaying = false;
    this.selectedFlight = undefined;
    this.error = "";
    await this.#show(time ?? chapters[0]?.time ?? 0);
  }

  async #show(time: number): Promise<void> {
    this.frame = await this.run.seek(Math.floor(time));
    this.time = time;
    if (this.selectedMember > this.frame.members.length) {
      this.selectedMember = 1;
    }
  }

  #enqueue(command: () => void | Promise<void>): Promise<void> {
    return this.#queue = this.#queue.then(command).catch((error) => {
      this.error = messageOf(error);
      this.isPlaying = false;
    }).then(() => this.onChange?.());
  }
}
