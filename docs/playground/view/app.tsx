/** @jsxRuntime automatic */
/** @jsxImportSource hono/jsx/dom */
import type { JSX } from "hono/jsx/dom/jsx-runtime";
import { memo, useLayoutEffect, useState } from "hono/jsx/dom";
import { type Frame, leaderOf } from "../model/frame.ts";
import type { Player } from "../model/player.ts";
import { MAX_MEMBERS } from "../model/script.ts";
import { Inspector } from "./inspector.tsx";
import { Logs, Requests } from "./logs.tsx";
import { Playback, Share } from "./playback.tsx";
import { Ring } from "./ring.tsx";
import { Introduction, Narration, Tabs } from "./story.tsx";

// Between two events, only the messages move.
const CachedLogs = memo(Logs);
const CachedRequests = memo(Requests);

/** The whole page, which is drawn again whenever the player changes. */
export function App({ player }: { player: Player }): JSX.Element {
  const [, setVersion] = useState(0);
  useLayoutEffect(() => {
    player.onChange = () => setVersion((version) => version + 1);
  }, [player]);
  return (
    <div>
      <header>
        <h1>
          <a href="../">Balsa</a> playground
        </h1>
        <Tabs player={player} />
        <Share player={player} />
      </header>
      <main>
        {player.error !== "" && (
          <div class="card error">
            <p role="alert">{player.error}.</p>
            <button type="button" onClick={() => player.set({ error: "" })}>
              Dismiss
            </button>
          </div>
        )}
        {player.scenario
          ? <Narration player={player} />
          : <Introduction player={player} />}
        <div class="panels">
          <Stage player={player} />
          <Inspector player={player} />
          <CachedLogs members={player.frame.members} />
          <CachedRequests requests={player.frame.requests} />
        </div>
        <Playback player={player} />
      </main>
    </div>
  );
}

function Stage({ player }: { player: Player }) {
  const via = leaderOf(player.frame)?.id ?? player.selectedMember;
  const joined = player.frame.members.filter(({ role }) => role !== "joining");
  return (
    <section class="card stage">
      <div class="heading">
        <h2>Cluster</h2>
        <div class="row">
          <button
            type="button"
            disabled={joined.length === MAX_MEMBERS}
            onClick={() => player.act(["add", via])}
          >
            Add member
          </button>
          <button
            type="button"
            class="primary"
            onClick={() => player.act(["write", via])}
          >
            Write
          </button>
        </div>
      </div>
      <Ring player={player} />
      {isBootstrapBlocked(player.frame) && (
        <p class="hint">
          A new Balsa cluster needs every member for its first election. After
          that, a majority is enough.
        </p>
      )}
      <ul class="legend">
        <li>
          <i class="dot vote" />vote
        </li>
        <li>
          <i class="dot append" />append
        </li>
        <li>
          <i class="dot heartbeat" />heartbeat
        </li>
        <li>
          <i class="dot forward" />forwarded
        </li>
        <li>
          <i class="dot" />response
        </li>
      </ul>
    </section>
  );
}

function isBootstrapBlocked({ members, cuts }: Frame): boolean {
  return members.every(({ log }) => log.length === 0) &&
    (cuts.length > 0 || members.some(({ role }) => role === "crashed"));
}
