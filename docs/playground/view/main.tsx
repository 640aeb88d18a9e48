/** @jsxRuntime automatic */
/** @jsxImportSource hono/jsx/dom */
// The DOM's types are global, so `deno task check` checks the view separately.
/// <reference lib="dom" />
import { render } from "hono/jsx/dom";
import { Player } from "../model/player.ts";
import { App } from "./app.tsx";

/** Keeps the run from jumping ahead when a hidden tab becomes visible again. */
const MAX_FRAME_MS = 100;

const player = new Player();
await player.open(location.hash.slice(1));
await player.set({
  isPlaying: location.hash === "" &&
    !matchMedia("(prefers-reduced-motion)").matches,
});
render(<App player={player} />, document.getElementById("app") as HTMLElement);

addEventListener("hashchange", () => player.open(location.hash.slice(1)));
addEventListener("keydown", (event) => {
  // A focused control keeps its own keys, and so does the browser.
  if (event.target !== document.body || event.altKey || event.metaKey) return;
  if (event.key === " ") player.set({ isPlaying: !player.isPlaying });
  else if (event.key === "ArrowRight") player.step();
  else return;
  event.preventDefault();
});

let previous: number | undefined;
requestAnimationFrame(async function animate(now) {
  const elapsed = Math.min(now - (previous ?? now), MAX_FRAME_MS);
  previous = now;
  if (player.isPlaying) await player.advance(elapsed);
  requestAnimationFrame(animate);
});
