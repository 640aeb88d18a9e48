/** @jsxRuntime automatic */
/** @jsxImportSource hono/jsx/dom */
import type { JSX } from "hono/jsx/dom/jsx-runtime";
import { type Player, SANDBOX } from "../model/player.ts";
import { type Scenario, SCENARIOS } from "../model/scenarios.ts";
import { type Script, SETUP } from "../model/script.ts";

/** Switches between the sandbox and the guided scenarios. */
export function Tabs({ player }: { player: Player }): JSX.Element {
  return (
    <nav aria-label="Scenarios">
      {[undefined, ...SCENARIOS].map((it) => (
        <button
          key={it?.id ?? "sandbox"}
          type="button"
          aria-current={player.scenario === it ? "true" : "false"}
          onClick={() => startRun(player, it ?? SANDBOX)}
        >
          {it?.name ?? "Sandbox"}
        </button>
      ))}
    </nav>
  );
}

export function Narration({ player }: { player: Player }): JSX.Element {
  const { chapters, time, isPlaying } = player;
  const current = chapters.findLastIndex((it) => it.time <= time);
  const previous = chapters.findLast((it) => it.time < time);
  const next = chapters[current + 1];
  // A chapter describes one moment, and the cluster may have moved on since.
  const age = Math.floor(time - (chapters[current]?.time ?? time));
  const takeOver = async () => {
    await player.act();
    await player.set({ isPlaying: true });
  };
  return (
    <section class="card story">
      <div aria-live="polite">
        <h2>
          {chapters[current]?.title ?? "The cluster is starting"}{" "}
          <span class="hint">{current + 1} of {chapters.length}</span>
          {age > 0 && (
            <span class="hint" aria-hidden="true">({age} ms ago)</span>
          )}
        </h2>
        <p>{chapters[current]?.text}</p>
      </div>
      <div class="row">
        <button type="button" onClick={takeOver}>Take over</button>
        <button
          type="button"
          disabled={!previous}
          onClick={() => previous && player.seek(previous.time)}
        >
          Back
        </button>
        <button
          type="button"
          class="primary"
          disabled={!next}
          onClick={() =>
            isPlaying && next
              ? player.seek(next.time)
              : player.set({ isPlaying: true })}
        >
          {isPlaying ? "Skip" : "Next"}
        </button>
      </div>
    </section>
  );
}

export function Introduction({ player }: { player: Player }): JSX.Element {
  const { size, rules } = player.run.script;
  const start = (event: Event) => {
    event.preventDefault();
    const form = new FormData(event.target as HTMLFormElement);
    const setup = SETUP.parse({
      seed: Math.floor(Math.random() * 1e6),
      size: Number(form.get("size")),
      rules: form.get("rules"),
    });
    startRun(player, { ...setup, actions: [] });
  };
  return (
    <section class="card story">
      <div>
        <h2>Try to break a real Raft cluster</h2>
        <p>
          Each member is a Balsa <code>RaftHost</code>{" "}
          running in this tab. Select a member to crash it, a message to inspect
          or drop it, or a link to cut it. You can also rewind and do something
          different.
        </p>
      </div>
      <form key={size + rules} class="row" onSubmit={start}>
        <select name="size" aria-label="Size of the new cluster">
          {[3, 4, 5, 7].map((it) => (
            <option key={it} value={it} selected={it === size}>
              {it} members
            </option>
          ))}
        </select>
        <select name="rules" aria-label="Rules of the new cluster">
          <option value="balsa">Balsa's rules</option>
          <option value="paper" selected={rules === "paper"}>Basic Raft</option>
        </select>
        <button type="submit">New run</button>
      </form>
    </section>
  );
}

/** Also clears the address bar's link, which would reopen the previous run. */
function startRun(player: Player, source: Scenario | Script): Promise<void> {
  history.replaceState(null, "", location.pathname);
  return player.start(source);
}
