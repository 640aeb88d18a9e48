// Bun fails a test after five seconds, which is too short for a test that waits
// for real elections. bunfig.toml has no setting for this limit. Without
// `--parallel`, Bun applies this call only to the first file of a run.
require("bun:test").setDefaultTimeout(120_000);
