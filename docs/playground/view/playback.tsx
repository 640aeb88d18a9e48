/** @jsxRuntime automatic */
/** @jsxImportSource hono/jsx/dom */
import type { JSX } from "hono/jsx/dom/jsx-runtime";
import { useState } from "hono/jsx/dom";
import type { Player } from "../model/player.ts";

const SLOWDOWNS = [50, 20, 10, 3, 1];

/** The controls for time. The marks on the slider are chapters or actions. */
export function Playback({ player }: { player: Player }): JSX.Element {
  const { isPlaying, run, chapters } = player;
  const time = Math.floor(player.time);
  const seconds = `${(time / 1000).toFixed(3)} s`;
  const end = Math.max(run.end, 1);
  const marks = chapters.length > 0
    ? chapters.map((it) => it.time)
    : run.script.actions.map((it) => it.at);
  return (
    <section class="card playback" aria-label="Playback">
      <button
        type="button"
        class="primary"
        onClick={() => player.set({ isPlaying: !isPlaying })}
      >
        {isPlaying ? "Pause" : "Play"}
      </button>
      <button type="button" onClick={() => player.step()}>Step</button>
      <div class="slider">
        <input
          type="range"
          aria-label="Time"
          aria-valuetext={seconds}
          max={end}
          value={time}
          onPointerDown={() => player.set({ isPlaying: false })}
          onInput={(event) => player.seek(numberIn(event))}
        />
        <svg
          viewBox={`0 0 ${end} 1`}
          preserveAspectRatio="none"
          aria-hidden="true"
        >
          <path d={marks.map((at) => `M${at} 0v1`).join("")} />
        </svg>
      </div>
      <code class="time">{seconds}</code>
      <select
        aria-label="Speed"
        onChange={(event) => player.set({ slowdown: numberIn(event) })}
      >
        {SLOWDOWNS.map((it) => (
          <option key={it} value={it} selected={it === player.slowdown}>
            {it === 1 ? "Real time" : `${it}× slower`}
          </option>
        ))}
      </select>
    </section>
  );
}

export function Share({ player }: { player: Player }): JSX.Element {
  const [shared, setShared] = useState({ link: "", note: "" });
  const share = async () => {
    await player.set({ isPlaying: false });
    const { link } = player;
    history.replaceState(null, "", `#${link}`);
    try {
      await navigator.clipboard.writeText(location.href);
      setShared({ link, note: "Link copied" });
    } catch {
      // The clipboard needs HTTPS and the visitor's permission.
      setShared({ link, note: "Copy the link from the address bar" });
    }
  };
  return (
    <div class="row share">
      <span class="hint" role="status">
        {shared.link === player.link ? shared.note : ""}
      </span>
      <button type="button" onClick={share}>Share</button>
    </div>
  );
}

function numberIn({ target }: Event): number {
  return Number((target as HTMLInputElement | HTMLSelectElement).value);
}
