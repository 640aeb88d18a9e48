/**
 * Makes tests with many promises several times faster on Node. The test runner
 * of Node follows each promise to its test, with `async_hooks`. The runner
 * needs this only to find the test of an uncaught error. With this module, Node
 * reports an uncaught error for the whole file. The file still fails.
 *
 * Node loads this module before the tests (`--import`).
 *
 * @module
 */
import hooks from "node:async_hooks";
import { isMainThread } from "node:worker_threads";

const { AsyncResource, createHook } = hooks;

/**
 * Reports a new test to the runner. The runner needs this call to find the
 * suite of the test.
 */
let onCreated = () => {};

class TestResource extends AsyncResource {
  constructor(type, options) {
    super(type, options);
    onCreated(this.asyncId(), type, this.triggerAsyncId(), this);
  }
}

if (isMainThread) {
  hooks.AsyncResource = TestResource;
  hooks.createHook = ({ init }) => {
    onCreated = init;
    return { enable() {}, disable() {} };
  };
  // Load the runner now, because it keeps the functions that it finds while it
  // is loaded.
  await import("node:test");
  Object.assign(hooks, { AsyncResource, createHook });
}
