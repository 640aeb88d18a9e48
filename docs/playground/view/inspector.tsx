/** @jsxRuntime automatic */
/** @jsxImportSource hono/jsx/dom */
import type { JSX } from "hono/jsx/dom/jsx-runtime";
import { type Flight, linkName, memberOf } from "../model/frame.ts";
import type { Player } from "../model/player.ts";
import { messageFields, messageName, roleName } from "./labels.ts";

/** Shows the selected message or member, and what can be done to it. */
export function Inspector({ player }: { player: Player }): JSX.Element {
  const flight = player.frame.flights.find(({ id }) =>
    id === player.selectedFlight
  );
  return (
    <section class="card inspector" aria-label="Inspector">
      {flight
        ? <MessageDetails player={player} flight={flight} />
        : <MemberDetails player={player} />}
    </section>
  );
}

function MessageDetails(
  { player, flight }: { player: Player; flight: Flight },
) {
  const isLost = flight.lostAt <= player.time;
  return (
    <div>
      <h2>{messageName(flight.message)}</h2>
      <Fields fields={messageFields(flight.message)} />
      <div class="row">
        <button
          type="button"
          disabled={isLost}
          onClick={() => player.act(["drop", flight.id])}
        >
          {isLost ? "Lost" : "Drop message"}
        </button>
        <button
          type="button"
          onClick={() => player.set({ selectedFlight: undefined })}
        >
          Close
        </button>
      </div>
    </div>
  );
}

function MemberDetails({ player }: { player: Player }) {
  const member = memberOf(player.frame, player.selectedMember);
  const { id, role, term, vote, commitIndex } = member;
  const isDown = role === "crashed";
  const canCampaign = ["follower", "preCandidate", "candidate"].includes(role);
  return (
    <div>
      <h2>
        S{id} <span class="hint">{roleName(member)}</span>
      </h2>
      <Fields
        fields={[
          ["term", term],
          ["voted for", vote ? `S${vote}` : "nobody"],
          ["commit index", commitIndex],
        ]}
      />
      <div class="row">
        <button
          type="button"
          onClick={() => player.act([isDown ? "restart" : "crash", id])}
        >
          {isDown ? "Restart" : "Crash"}
        </button>
        <button
          type="button"
          disabled={isDown}
          onClick={() => player.act(["write", id])}
        >
          Write here
        </button>
        <button
          type="button"
          disabled={!canCampaign}
          onClick={() => player.act(["campaign", id])}
        >
          Time out
        </button>
      </div>
      <div class="row cuts">
        <span class="hint">Cut link to</span>
        {player.frame.members.filter((it) => it.id !== id).map((peer) => {
          const isCut = player.frame.cuts.includes(linkName(id, peer.id));
          return (
            <button
              key={peer.id}
              type="button"
              aria-label={`Cut link to S${peer.id}`}
              aria-pressed={isCut ? "true" : "false"}
              onClick={() => player.act([isCut ? "heal" : "cut", id, peer.id])}
            >
              S{peer.id}
            </button>
          );
        })}
      </div>
    </div>
  );
}

function Fields({ fields }: { fields: readonly [string, string | number][] }) {
  return (
    <dl>
      {fields.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}
