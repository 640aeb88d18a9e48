/**
 * Bugs in the protocol of the connections between hosts.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const BULK = "transports/link/bulk.ts";
const PROBE_TESTS = ["tests/unit/transports/link/probes_test.ts"];

const IDLE_TESTS: readonly string[] = [
  "tests/unit/transports/link/idle_test.ts",
];
const WINDOW_TESTS: readonly string[] = [
  "tests/integration/transports/websocket/transport_test.ts",
];
const CONTRACT_TESTS: readonly string[] = [
  "tests/integration/transports/contract_test.ts",
];
const HOSTILE_TESTS: readonly string[] = [
  "tests/integration/transports/tcp/hostile_test.ts",
];
const NOISE_TESTS: readonly string[] = [
  "tests/unit/transports/link/noise_test.ts",
];
const SECRET_TESTS: readonly string[] = [
  "tests/unit/transports/link/secret_test.ts",
];
const BULK_TESTS: readonly string[] = [
  "tests/unit/transports/link/bulk_test.ts",
];
const WIRE_TESTS: readonly string[] = ["tests/unit/codec/wire_test.ts"];
const READER_TESTS: readonly string[] = [
  "tests/unit/transports/link/frame_reader_test.ts",
];

/** Handshakes. */
const HANDSHAKE_MUTANTS: readonly Mutant[] = [
  {
    id: "other-deployment-accepted",
    hazard: "H135",
    what: "a host accepts a connection from another deployment",
    tests: HOSTILE_TESTS,
    patches: [{
      find: `if (hello.deployment !== identity.deployment) {`,
      replace: `if (hello.deployment === "") {`,
    }],
  },
  {
    id: "call-for-another-host-accepted",
    hazard: "–",
    what: "a host accepts a connection that was meant for another address",
    tests: HOSTILE_TESTS,
    patches: [{
      find: `if (hello.target !== identity.address) {`,
      replace: `if (hello.target === "") {`,
    }],
  },
  {
    id: "own-address-claimed",
    hazard: "H131",
    what: "a host accepts a connection that claims the host's own address",
    tests: HOSTILE_TESTS,
    patches: [{
      find: `if (hello.address === identity.address) {`,
      replace: `if (hello.address === "") {`,
    }],
  },
  {
    id: "https-name-unchecked",
    hazard: "H130",
    what: "an HTTPS client accepts a certificate for another host",
    tests: ["tests/integration/transports/certificates_test.ts"],
    patches: [{
      find: `isValidFor(parseDer(certificate.raw), host)`,
      replace: `true`,
    }],
  },
  {
    id: "connection-outlives-certificate",
    hazard: "H130",
    what: "a peer stays connected after a certificate in its chain has expired",
    tests: ["tests/integration/transports/node/expiry_test.ts"],
    patches: [{
      find: `Date.now() < end && `,
      replace: ``,
    }],
  },
  {
    id: "found-address-not-in-certificate",
    hazard: "H131",
    what: "a host behind a DNS name may claim the address of another host",
    tests: ["tests/integration/transports/node/resolve_test.ts"],
    patches: [{
      find: `const distrust = channel.checkPeer?.(address) ?? null;`,
      replace: `const distrust = null;`,
    }],
  },
  {
    id: "newest-version-spoken",
    hazard: "–",
    what:
      "a host chooses a protocol version that the other host does not support",
    tests: ["tests/unit/transports/link/versions_test.ts"],
    patches: [{
      find: `const version = Math.min(hello.versions.max, versions.max);`,
      replace: `const version = versions.max;`,
    }],
  },
  {
    id: "later-version-accepted",
    hazard: "–",
    what: "a host accepts a newer host without a common protocol version",
    tests: HOSTILE_TESTS,
    patches: [{
      find:
        `hello.versions.max < versions.min || hello.versions.min > versions.max`,
      replace: `hello.versions.max < versions.min`,
    }],
  },
];

/** Frames and messages. */
const FRAME_MUTANTS: readonly Mutant[] = [
  {
    id: "appended-field-is-refused",
    hazard: "–",
    what: "a receiver refuses a message with a field of the next release",
    tests: WIRE_TESTS,
    patches: [{
      find: `as [z.ZodMiniType], z.unknown());`,
      replace: `as [z.ZodMiniType]);`,
    }],
  },
  {
    id: "frame-of-any-length",
    hazard: "H132",
    what: "a receiver accepts frames that exceed its size limit",
    tests: READER_TESTS,
    patches: [{
      find: `if (declared > this.maxBytes) {`,
      replace: `if (declared > 2 ** 32) {`,
    }],
  },
  {
    id: "frame-loses-its-beginning",
    hazard: "–",
    what: "a frame loses its first bytes when its buffer grows",
    tests: READER_TESTS,
    patches: [{
      find: `grown.set(current.subarray(0, this.#partLength));`,
      replace: ``,
    }],
  },
  {
    id: "frame-shares-the-channel",
    hazard: "H121",
    what: "a receiver keeps frame bytes that the channel may overwrite",
    tests: WIRE_TESTS,
    patches: [{
      find: `const block = joinBytes(views);`,
      replace:
        `const block = views.length === 1 && views[0] || joinBytes(views);`,
    }],
  },
  {
    id: "chunk-shares-the-channel",
    hazard: "H121",
    what: "a receiver keeps a snapshot chunk that the channel may overwrite",
    tests: WIRE_TESTS,
    patches: [{
      find: `decode: copyBytes,`,
      replace: `decode: (same) => same ?? copyBytes(same),`,
    }],
  },
  {
    id: "entries-not-checked",
    hazard: "H136",
    what: "a receiver accepts entries that cannot be in the leader's log",
    tests: WIRE_TESTS,
    patches: [{
      find: `if (term > append.term) return false;`,
      replace: ``,
    }],
  },
  {
    id: "frame-memory-never-free",
    hazard: "H132, H36",
    what: "finished frames never return their memory to the budget",
    tests: READER_TESTS,
    patches: [{
      find: `this.budget.give(this.#part.length);`,
      replace: ``,
    }],
  },
  {
    id: "data-directory-not-passed-on",
    hazard: "H80",
    what: "the transport does not report the data directory of a sender",
    tests: CONTRACT_TESTS,
    patches: [{
      find:
        `return this.#context.handler.receive(address, envelopes, storageId);`,
      replace:
        `return this.#context.handler.receive(address, envelopes, storageId && null);`,
    }],
  },
  {
    id: "refused-message-sent",
    hazard: "H104, H102",
    what:
      "a message is sent although its sender was told that the queue is full",
    tests: HOSTILE_TESTS,
    patches: [{
      find: `if (waiting > 0 && waiting + bytes > maxQueueBytes) return false;`,
      replace: `if (waiting > 0 && waiting + bytes > maxQueueBytes) {
      this.#queue.push(envelopes);
      return false;
    }`,
    }],
  },
  {
    id: "ordered-message-overtakes",
    hazard: "–",
    what: "a proposal uses the control connection, whose loss nobody reports",
    tests: ["tests/unit/transports/link/faults_test.ts"],
    patches: [{
      find: `isOrdered !== true`,
      replace: `true`,
    }],
  },
  {
    id: "first-frames-dropped",
    hazard: "–",
    what:
      "a link drops accepted frames while the host believes that the peer is up",
    tests: ["tests/unit/transports/link/faults_test.ts"],
    patches: [{
      find: `this.#isUntried ? MAX_FIRST_FRAMES : MAX_WAITING_FRAMES`,
      replace: `MAX_WAITING_FRAMES`,
    }],
  },
  {
    id: "dead-connection-kept",
    hazard: "H128",
    what: "a connection stays open although the peer acknowledges no pings",
    tests: HOSTILE_TESTS,
    patches: [{
      find: `this.#channel?.destroy();
      return;`,
      replace: `return;`,
    }],
  },
];

/** Bugs in snapshot transfers, which use separate connections. */
const BULK_MUTANTS: readonly Mutant[] = [
  {
    id: "chunk-in-any-place",
    hazard: "H65",
    what: "a receiver does not check the offset of a snapshot chunk",
    tests: BULK_TESTS,
    patches: [{
      find: `if (at !== offset || isEmpty) throw`,
      replace: `if (isEmpty) throw`,
    }],
  },
  {
    id: "damaged-header-taken",
    hazard: "H132",
    what: "a receiver does not verify the checksum of a frame's header",
    tests: READER_TESTS,
    patches: [{
      find: `if (length === FRAME_HEADER_BYTES) verifyHeader(this.#header);`,
      replace: ``,
    }],
  },
  {
    id: "damaged-pong-unreported",
    hazard: "–",
    what: "a dialler does not report a damaged response",
    tests: ["tests/unit/transports/link/damage_test.ts"],
    patches: [{
      find: `this.#refused(address, code, message)`,
      replace: `void [address, code, message]`,
    }],
  },
  {
    id: "damaged-body-taken",
    hazard: "H65, H60",
    what: "a receiver does not verify the checksum of a frame's body",
    tests: [...READER_TESTS, ...BULK_TESTS],
    patches: [{
      find: `verifyBody(this.#header, body);`,
      replace: ``,
    }],
  },
  {
    id: "snapshot-end-not-compared",
    hazard: "H65",
    what: "a receiver does not verify the total length of a snapshot",
    tests: BULK_TESTS,
    patches: [{
      find: `if (end.length !== offset) {`,
      replace: `if (end.length < 0) {`,
    }],
  },
  {
    id: "cut-snapshot-taken-for-whole",
    hazard: "H65",
    what: "a receiver accepts a partial snapshot if the connection ends early",
    tests: BULK_TESTS,
    patches: [{
      find:
        `throw new Error("Cannot receive a snapshot: the connection ended");`,
      replace: `return;`,
    }],
  },
  {
    id: "snapshot-sent-from-its-start",
    hazard: "H65, H66",
    what: "a sender ignores the offset at which a receiver wants to resume",
    tests: CONTRACT_TESTS,
    patches: [{
      file: BULK,
      find: `transfer.chunks(offset)`,
      replace: `transfer.chunks()`,
    }],
  },
  {
    id: "unread-snapshot-acknowledged",
    hazard: "H75",
    what: "a transfer is confirmed although the host did not read all of it",
    tests: CONTRACT_TESTS,
    patches: [{
      find: `return isWhole ? "" : "the host did not read the whole snapshot";`,
      replace: `return "";`,
    }],
  },
];

/** Idle links and flow control. */
const RESOURCE_MUTANTS: readonly Mutant[] = [
  {
    id: "idle-link-closes-unconfirmed",
    hazard: "–",
    what: "an idle link takes any pong as the confirmation of its frames",
    tests: IDLE_TESTS,
    patches: [{
      find: `this.#confirmedBytes = bytes;`,
      replace: `this.#confirmedBytes = this.#writtenBytes;`,
    }],
  },
  {
    id: "idle-link-closes-undrained",
    hazard: "–",
    what: "an idle link closes although frames are in transit",
    tests: IDLE_TESTS,
    patches: [{
      find: `this.#isIdle(UNUSED_MS) && this.#queue.length === 0 &&
      this.#confirmedBytes === this.#writtenBytes`,
      replace: `this.#isIdle(UNUSED_MS)`,
    }],
  },
  {
    id: "data-precedes-control-connection",
    hazard: "H110",
    what: "heartbeats wait behind data while the control connection opens",
    tests: ["tests/unit/transports/link/faults_test.ts"],
    patches: [{
      find: `isBulk && this.#control.isUntried`,
      replace: `false`,
    }],
  },
  {
    id: "link-returns-unprobed",
    hazard: "H10",
    what: "heartbeats resume on a link that cannot carry entries",
    tests: PROBE_TESTS,
    patches: [{
      find: `await probes.verify(this.#address, options);`,
      replace: ``,
    }],
  },
  {
    id: "probes-stay-small",
    hazard: "H10",
    what: "a link that passes a small probe is trusted with any command",
    tests: PROBE_TESTS,
    patches: [{
      find: `const GROWTH = 16;`,
      replace: `const GROWTH = 1;`,
    }],
  },
  {
    id: "losses-never-forgotten",
    hazard: "H33",
    what: "unrelated resets of a working link cause ever larger probes",
    tests: PROBE_TESTS,
    patches: [{
      find: `if (2 * bytes >= lostBytes)`,
      replace: `if (2 * bytes < 0 * lostBytes)`,
    }],
  },
  {
    id: "idle-link-keeps-dialling",
    hazard: "–",
    what: "an idle link keeps dialling an unreachable peer",
    tests: IDLE_TESTS,
    patches: [{
      find: `return !this.#isIdle() && this.#now()`,
      replace: `return this.#now()`,
    }],
  },
  {
    id: "idle-link-gives-up-untried",
    hazard: "–",
    what: "an idle link drops its first frames without a report",
    tests: IDLE_TESTS,
    patches: [{
      find: `if (this.#isUntried) return true;`,
      replace: ``,
    }],
  },
  {
    id: "idle-transport-keeps-sweeping",
    hazard: "–",
    what: "a transport without connections keeps a timer",
    tests: IDLE_TESTS,
    patches: [{
      find: `else this.#sweeper.stop();`,
      replace: ``,
    }],
  },
  {
    id: "websocket-window-unchecked",
    hazard: "H132",
    what: "a peer may send more than its credit",
    tests: WINDOW_TESTS,
    patches: [{
      find: `this.#peerCredit -= data.length + MESSAGE_COST;`,
      replace: ``,
    }],
  },
  {
    id: "websocket-credit-ignored",
    hazard: "H126",
    what: "a host sends more than its credit",
    tests: WINDOW_TESTS,
    patches: [{
      find: `this.#credit -= data.length + MESSAGE_COST;`,
      replace: ``,
    }],
  },
];

/** Encryption with a shared secret. */
const SECRET_MUTANTS: readonly Mutant[] = [
  {
    id: "nonce-reused",
    hazard: "H130",
    what: "every record uses the same nonce",
    tests: NOISE_TESTS,
    patches: [{
      find: `this.#nonce++;`,
      replace: `this.#nonce = 1n;`,
    }],
  },
  {
    id: "rekey-skipped",
    hazard: "H130",
    what: "a connection keeps its first key forever",
    tests: NOISE_TESTS,
    patches: [{
      find: `this.#key = this.#key.then(rekey);`,
      replace: ``,
    }],
  },
  {
    id: "ephemeral-key-fixed",
    hazard: "H130",
    what: "every handshake uses the same private key",
    tests: NOISE_TESTS,
    patches: [{
      find: `x25519.utils.randomSecretKey()`,
      replace: `new Uint8Array(KEY_BYTES)`,
    }],
  },
  {
    id: "key-exchange-ignored",
    hazard: "H130",
    what: "a leaked secret decrypts recorded traffic",
    tests: NOISE_TESTS,
    patches: [{
      find: `this.#mixKey(shared)`,
      replace: `key`,
    }],
  },
  {
    id: "psk-ignored",
    hazard: "H130",
    what: "the handshake succeeds with any secret",
    tests: NOISE_TESTS,
    patches: [{
      find: `this.#mixKey(psk)`,
      replace: `this.#mixKey(NOTHING)`,
    }],
  },
  {
    id: "one-key-for-both-directions",
    hazard: "H130",
    what: "records can be reflected to their sender",
    tests: NOISE_TESTS,
    patches: [{
      find: `new CipherState(second)`,
      replace: `new CipherState(this.#chainingKey)`,
    }],
  },
  {
    id: "short-tag-accepted",
    hazard: "H130",
    what: "a truncated tag reaches the cipher",
    tests: NOISE_TESTS,
    patches: [{
      find: `message.length < TAG_BYTES`,
      replace: `message.length < 4`,
    }],
  },
  {
    id: "tag-unchecked",
    hazard: "H130",
    what: "a modified record is accepted",
    tests: NOISE_TESTS,
    patches: [{
      find: `cipher.final();
    return plaintext;`,
      replace: `return plaintext;`,
    }],
  },
  {
    id: "url-token-is-psk",
    hazard: "H130",
    what: "the token in a WebSocket URL is the pre-shared key",
    tests: SECRET_TESTS,
    patches: [{
      find: `deriveKey(secret, "psk")`,
      replace: `deriveKey(secret, "upgrade")`,
    }],
  },
  {
    id: "replay-costs-key-exchange",
    hazard: "H130",
    what: "each copy of a first message gets a key exchange",
    tests: SECRET_TESTS,
    patches: [{
      find: `this.#refuseReplay(body);`,
      replace: ``,
    }],
  },
];

/** All mutants of this file. */
export const LINKS: readonly Mutant[] = [
  ...HANDSHAKE_MUTANTS,
  ...SECRET_MUTANTS,
  ...FRAME_MUTANTS,
  ...BULK_MUTANTS,
  ...RESOURCE_MUTANTS,
];
