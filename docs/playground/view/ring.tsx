/** @jsxRuntime automatic */
/** @jsxImportSource hono/jsx/dom */
import type { JSX } from "hono/jsx/dom/jsx-runtime";
import { type Flight, linkName, type MemberFrame } from "../model/frame.ts";
import type { Player } from "../model/player.ts";
import { messageKind, messageName, roleName, termClass } from "./labels.ts";

const RING_RADIUS = 172;
const MEMBER_RADIUS = 40;
/** Messages keep to the right, so that the two directions do not overlap. */
const LANE_OFFSET = 7;

/** Draws the members, their links and the messages in flight. */
export function Ring({ player }: { player: Player }): JSX.Element {
  const { members, flights } = player.frame;
  const pairs = members.flatMap(({ id: a }) =>
    members.slice(a).map(({ id: b }) => ({ a, b }))
  );
  const height = members.length % 2 === 0 ? 480 : 462;
  return (
    <svg
      class="ring"
      viewBox={`-235 -240 470 ${height}`}
      role="group"
      aria-label="Members and messages"
    >
      <g>
        {pairs.map(({ a, b }) => (
          <Link key={linkName(a, b)} player={player} a={a} b={b} />
        ))}
      </g>
      <g>
        {members.map((it) => (
          <Member
            key={it.id}
            player={player}
            member={it}
          />
        ))}
      </g>
      <g>
        {flights.map((it) => (
          <Message
            key={it.id}
            player={player}
            flight={it}
          />
        ))}
      </g>
    </svg>
  );
}

/** Keyboard users cut links in the inspector instead. */
function Link({ player, a, b }: { player: Player; a: number; b: number }) {
  const [from, to] = [placeOf(player, a), placeOf(player, b)];
  const isCut = player.frame.cuts.includes(linkName(a, b));
  const path = `M${from.x} ${from.y}L${to.x} ${to.y}`;
  return (
    <g
      class={isCut ? "link cut" : "link"}
      onClick={() => player.act([isCut ? "heal" : "cut", a, b])}
    >
      <path class="target" d={path} />
      <path class="wire" d={path} />
    </g>
  );
}

function Member({ player, member }: { player: Player; member: MemberFrame }) {
  const { id, role, term, timeLeft } = member;
  const { x, y } = placeOf(player, id);
  const select = () =>
    player.set({ selectedMember: id, selectedFlight: undefined });
  return (
    <g
      class={`member ${role} ${termClass(term)}`}
      transform={`translate(${x} ${y})`}
      aria-pressed={String(player.selectedMember === id)}
      {...asButton(select)}
    >
      <circle class="halo" r={MEMBER_RADIUS + 6} />
      <circle class="body" r={MEMBER_RADIUS - 6} />
      <circle
        class="timer"
        r={MEMBER_RADIUS}
        pathLength="1"
        stroke-dasharray={`${role === "leader" ? 1 : timeLeft} 1`}
      />
      <text class="name" y="0">S{id}</text>
      <text class="term" y="17">term {term}</text>
      <text class="role" y={y < -1 ? -53 : 62}>{roleName(member)}</text>
    </g>
  );
}

function Message({ player, flight }: { player: Player; flight: Flight }) {
  const { id, message, sentAt, arrivesAt, lostAt } = flight;
  const from = placeOf(player, message.from);
  const to = placeOf(player, message.to);
  const angle = Math.atan2(to.y - from.y, to.x - from.x);
  const length = Math.hypot(to.x - from.x, to.y - from.y) - 2 * MEMBER_RADIUS;
  const progress = (Math.min(player.time, lostAt) - sentAt) /
    (arrivesAt - sentAt);
  const transform = [
    `translate(${from.x} ${from.y})`,
    `rotate(${angle * 180 / Math.PI})`,
    `translate(${MEMBER_RADIUS + progress * length} ${LANE_OFFSET})`,
  ].join(" ");
  const isLost = player.time >= lostAt;
  const form = message.type.endsWith("Response") ? "response" : "request";
  const select = () => player.set({ selectedFlight: id, isPlaying: false });
  return (
    <g
      class={`message ${messageKind(message)} ${isLost ? "lost" : form}`}
      transform={transform}
      aria-label={messageName(message) + (isLost ? ", lost" : "")}
      aria-pressed={String(player.selectedFlight === id)}
      {...asButton(select)}
      tabindex={player.isPlaying ? -1 : 0}
      // A moving message would be gone before a click is complete.
      onPointerDown={select}
    >
      <circle class="halo" r="16" />
      <path d={isLost ? "M-6-6L6 6M-6 6L6-6" : "M11 0L2 6A7 7 0 1 1 2-6Z"} />
    </g>
  );
}

function placeOf({ frame }: Player, id: number): { x: number; y: number } {
  const angle = 2 * Math.PI * (id - 1) / frame.members.length;
  return {
    x: RING_RADIUS * Math.sin(angle),
    y: -RING_RADIUS * Math.cos(angle),
  };
}

function asButton(onClick: () => void) {
  const onKeyDown = (event: KeyboardEvent) => {
    if (event.key !== "Enter" && event.key !== " ") return;
    event.preventDefault();
    onClick();
  };
  return { role: "button", tabindex: 0, onClick, onKeyDown };
}
