/** @jsxRuntime automatic */
/** @jsxImportSource hono/jsx/dom */
import type { JSX } from "hono/jsx/dom/jsx-runtime";
import { useLayoutEffect, useRef } from "hono/jsx/dom";
import type { ClientRequest, MemberFrame } from "../model/frame.ts";
import { termClass } from "./labels.ts";

const MIN_COLUMNS = 8;

/** Shows each member's log beside the state that it has applied. */
export function Logs(
  { members }: { members: readonly MemberFrame[] },
): JSX.Element {
  const last = Math.max(...members.map(({ log }) => log.length));
  const length = Math.max(last, MIN_COLUMNS);
  const indexes = Array.from({ length }, (_, at) => at + 1);
  const scroller = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    scroller.current?.scrollTo({ left: scroller.current.scrollWidth });
  }, [last]);
  return (
    <section class="card logs">
      <div class="heading">
        <h2>Logs</h2>
        <ul class="legend">
          <li>
            <i class="entry committed" />committed
          </li>
          <li>
            <i class="entry" />not known to be committed
          </li>
        </ul>
      </div>
      <div
        ref={scroller}
        class="scroller"
        tabindex={0}
        role="group"
        aria-label="Logs"
      >
        <table>
          <thead>
            <tr>
              <th scope="col">Index</th>
              {indexes.map((index) => (
                <th key={index} scope="col" class={index > last ? "spare" : ""}>
                  {index}
                </th>
              ))}
              <th scope="col" class="state">Applied</th>
            </tr>
          </thead>
          <tbody>
            {members.map((member) => (
              <tr key={member.id} class={member.role}>
                <th scope="row">S{member.id}</th>
                {indexes.map((index) => (
                  <td key={index} class={index > last ? "spare" : ""}>
                    <Entry member={member} index={index} />
                  </td>
                ))}
                <td class="state">
                  {member.role === "crashed" ? "crashed" : member.state || "–"}
                </td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </section>
  );
}

function Entry({ member, index }: { member: MemberFrame; index: number }) {
  const entry = member.log[index - 1];
  if (entry === undefined) return <span class="slot" />;
  const state = index <= member.commitIndex ? "committed" : "uncommitted";
  return (
    <div
      class={`entry ${state} ${termClass(entry.term)}`}
      role="img"
      aria-label={`${entry.label}, term ${entry.term}, ${state}`}
    >
      <b>{entry.label}</b>
      <small>term {entry.term}</small>
    </div>
  );
}

/** Lists what each client was told, newest first. */
export function Requests(
  { requests }: { requests: readonly ClientRequest[] },
): JSX.Element {
  return (
    <section class="card requests">
      <h2>What the clients see</h2>
      <ul tabindex={0} aria-label="Requests" aria-live="polite">
        {requests.length === 0 && <li class="hint">No writes yet.</li>}
        {requests.map(({ label, via, outcome, detail }, at) => (
          <li key={at}>
            <code>{label}</code> via S{via} <b class={outcome}>{outcome}</b>
            {" "}
            <span class="hint">{detail && `(${detail})`}</span>
          </li>
        )).reverse()}
      </ul>
    </section>
  );
}
